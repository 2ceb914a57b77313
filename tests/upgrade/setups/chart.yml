# Values of the Helm chart.

defaults:
  values: {}

without-database:
  values:
    replicaCount: 2
    env: {database: "off"}
    dblessConfig: {configMap: routes}
    proxy: {type: ClusterIP, stream: [{containerPort: 9000, servicePort: 9000}]}

postgres:
  values:
    env: {database: postgres, pg_host: postgres.test, pg_user: kong, pg_password: {valueFrom: {secretKeyRef: {name: postgres, key: password}}}}
    admin: {enabled: true, http: {enabled: true}}

ingress-controller:
  api_versions: [gateway.networking.k8s.io/v1/GatewayClass]
  values:
    ingressController: {enabled: true, installCRDs: false}

production:
  api_versions: [monitoring.coreos.com/v1]
  values:
    resources: {requests: {cpu: "1", memory: 1Gi}}
    autoscaling: {enabled: true, maxReplicas: 10}
    podDisruptionBudget: {enabled: true, maxUnavailable: 1}
    serviceMonitor: {enabled: true}
