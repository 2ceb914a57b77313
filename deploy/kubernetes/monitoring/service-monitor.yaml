apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: troop
spec:
  # The alerts and the dashboard expect the job name "troop".
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels:
      app.kubernetes.io/name: troop
      app.kubernetes.io/component: nodes
  endpoints:
    - port: status
      path: /metrics
      interval: 15s
      # The operator gives each target a label "service". Without this, it would replace the names of Troop's services.
      honorLabels: true
      # Tells several clusters of Troop in one namespace apart, by the names of their Services.
      relabelings:
        - sourceLabels: [__meta_kubernetes_service_name]
          targetLabel: gateway
