apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: troop
  labels:
    app.kubernetes.io/name: troop
spec:
  replicas: 3
  serviceName: troop-nodes
  # Nodes can start in any order.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  # A node that returns continues with its data.
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  selector:
    matchLabels:
      app.kubernetes.io/name: troop
  template:
    metadata:
      labels:
        app.kubernetes.io/name: troop
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # 10 seconds for preStop and 30 for in-flight requests, plus a reserve.
      terminationGracePeriodSeconds: 60
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: troop
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: troop
      securityContext:
        runAsNonRoot: true
        # On OpenShift, remove these three IDs.
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: troop
          image: troop
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: POD_IP
              valueFrom:
                fieldRef:
                  fieldPath: status.podIP
            - name: TROOP_CLUSTER
              value: "on"
            - name: TROOP_CLUSTER_NAME
              value: $(POD_NAMESPACE)/troop
            # The service leads to all pods that have an address. The names keep a pod with an empty volume from starting a second
            # cluster while the others wait for theirs. With fewer than three replicas, remove the names that don't exist.
            - name: TROOP_CLUSTER_SEEDS
              value: troop-nodes:8005, troop-0.troop-nodes:8005, troop-1.troop-nodes:8005, troop-2.troop-nodes:8005
            - name: TROOP_CLUSTER_SEEDS_COMPLETE
              value: "on"
            # An address works immediately after a restart, while a name could still be cached.
            - name: TROOP_CLUSTER_ADVERTISE
              value: $(POD_IP):8005
            - name: TROOP_CLUSTER_SECRET
              valueFrom:
                secretKeyRef:
                  name: troop-cluster
                  key: secret
            - name: TROOP_NODE_NAME
              value: $(POD_NAME)
            # Should match the CPU request below.
            - name: TROOP_NGINX_WORKER_PROCESSES
              value: "2"
            # These are the default ports, also for IPv6. With this prefix, a patch can set the variable under either name.
            - name: KONG_PROXY_LISTEN
              value: >-
                0.0.0.0:8000 reuseport backlog=16384, 0.0.0.0:8443 http2 ssl reuseport backlog=16384,
                [::]:8000 reuseport backlog=16384, [::]:8443 http2 ssl reuseport backlog=16384
            - name: TROOP_STATUS_LISTEN
              value: 0.0.0.0:8100, [::]:8100
            # The console contains the Admin API: if you turn that off or require client certificates, set this to "off".
            - name: TROOP_ADMIN_GUI_LISTEN
              value: 127.0.0.1:8002
          # The Admin API is only available inside the pod. Use kubectl port-forward.
          ports:
            - {name: proxy, containerPort: 8000}
            - {name: proxy-tls, containerPort: 8443}
            - {name: mesh, containerPort: 8005}
            - {name: status, containerPort: 8100}
          lifecycle:
            preStop:
              exec:
                # Gives load balancers time to stop sending requests.
                command: ["sh", "-c", "troop drain; sleep 10"]
          startupProbe:
            httpGet: {path: /status, port: status}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 60
          livenessProbe:
            httpGet: {path: /status, port: status}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /status/ready, port: status}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          resources:
            requests: {cpu: "2", memory: 512Mi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: data
              mountPath: /var/lib/troop
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 2Gi
