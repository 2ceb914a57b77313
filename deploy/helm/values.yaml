# Troop takes the values of Kong's chart. README.md explains what is different.

# Settings, such as `log_level: info`. They become KONG_* variables. Values can also be `valueFrom` objects.
# All settings: https://github.com/Kong/kong/blob/master/kong.conf.default and docs/reference/settings.md.
env:
  # Where the configuration is stored:
  #   embedded  on persistent volumes, see `persistence`. The default.
  #   postgres  in PostgreSQL. The default with `postgresql.enabled`.
  #   off       nowhere: it comes from `dblessConfig`. The default with that or `env.declarative_config(_string)`.
  # database: embedded
  prefix: /kong_prefix/
  nginx_worker_processes: "2"
  proxy_access_log: /dev/stdout
  admin_access_log: /dev/stdout
  # All pods share this secret of at least 32 characters. Unset: generated at the installation.
  # cluster_secret:
  # Pods reject nodes of a cluster with another name. Unset: NAMESPACE/RELEASE.
  # cluster_name:
  # The token of the user `kong_admin`. If it is set, the Admin API requires a token.
  # Unset: generated if other pods can reach the Admin API.
  # password:

# More variables, without KONG_ in their names.
customEnv: {}
# ConfigMaps and Secrets whose keys become variables.
envFrom: []

image:
  registry: ""
  repository: troop
  # Unset: the chart's appVersion.
  tag: ""
  # Pins the image, as `sha256:...`. Kubernetes then ignores the tag.
  digest: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The number of pods. Unset: 3, each with a volume. README.md has the numbers for other databases and for autoscaling.
replicaCount:

# The volumes of the embedded store.
persistence:
  # Set this to run two kinds of pods: this many with a volume, such as `kong-0`, and `replicaCount` (unset: 1) without.
  replicaCount:
  # To change this later, see "Enlarge the volumes" in README.md.
  size: 2Gi
  # Unset: the cluster's default.
  storageClass: ""

# The service for clients.
proxy:
  enabled: true
  type: LoadBalancer
  # Only with Local does Troop get the addresses of clients, which allow lists and limits need.
  # Unset: Local for a new load balancer. An existing one keeps its policy.
  # externalTrafficPolicy: Local
  annotations: {}
  labels:
    enable-metrics: "true"
    # The job in Prometheus. Troop's dashboard and alerts expect this name.
    metrics-job: troop
  http:
    enabled: true
    servicePort: 80
    containerPort: 8000
    parameters: []
  tls:
    enabled: true
    servicePort: 443
    containerPort: 8443
    parameters: [http2]
  ingress:
    enabled: false
    path: /
    pathType: ImplementationSpecific
  # Ports for TCP and TLS routes, such as `{containerPort: 9443, servicePort: 6380, parameters: [ssl]}`. Routes match `containerPort`.
  stream: []

# A second service for UDP routes, as not all load balancers can mix TCP and UDP.
udpProxy:
  enabled: false
  type: LoadBalancer
  annotations: {}
  labels: {}
  # Such as `{containerPort: 5353, servicePort: 53}`.
  stream: []

# The Admin API.
admin:
  # Unset: only available with `kubectl port-forward`. `true` also lets other pods use it, with the token in `env.password`.
  # `false` creates no service.
  enabled:
  type: ClusterIP
  annotations: {}
  labels: {}
  http:
    # Unset: off if `admin.enabled` is true.
    enabled:
    servicePort: 8001
    containerPort: 8001
    parameters: []
  tls:
    enabled: true
    servicePort: 8444
    containerPort: 8444
    parameters: []
    # Only accepts clients with a certificate from these authorities: PEM text, or a Secret with the key `tls.crt`.
    client:
      caBundle: ""
      secretName: ""
  ingress:
    enabled: false
    path: /
    pathType: ImplementationSpecific

# Serves Ingresses and Gateway API, with Kong's kinds and annotations. The controller runs in the gateway's pods. See "Ingress" in README.md.
ingressController:
  enabled: false
  ingressClass: kong
  createIngressClass: true
  ingressClassAnnotations: {}
  # The namespaces whose objects it serves, and whose Secrets it can read. Empty: all.
  watchNamespaces: []
  # Whether upgrades and `helm template` add missing definitions of Kong's kinds. `helm install` always does, as with Kong's chart.
  installCRDs: true
  rbac:
    create: true
    # `false` gives the controller no rights outside of `watchNamespaces` and its own. It then doesn't see KongClusterPlugins.
    enableClusterRoles: true
  gateways:
    # Whether to create a GatewayClass named `ingressClass`, if the cluster has Gateway API. Unset: as `createIngressClass`.
    createClass: null
    # Each port of a Gateway gets one of these in the pods.
    podPorts: 20000-20999
    # The service of each Gateway. It can also have `loadBalancerClass`, `loadBalancerSourceRanges`, `externalTrafficPolicy`,
    # `allocateLoadBalancerNodePorts`, `ipFamilyPolicy`, `ipFamilies` and `trafficDistribution`.
    service:
      type: LoadBalancer
      annotations: {}
      labels: {}
    # The labels and annotations that a Gateway may add to its service, such as `service.beta.kubernetes.io/aws-load-balancer-*`.
    allowedMetadata: []
    # Whether the load balancers send a PROXY header. Also set `env.trusted_ips` and `env.real_ip_header=proxy_protocol`.
    proxyProtocol: false

# Probes and metrics. Without a service.
status:
  enabled: true
  http:
    enabled: true
    containerPort: 8100
    parameters: []
  tls:
    enabled: false
    containerPort: 8543
    parameters: []

# The declarative configuration, with `database: "off"`: one of these. ConfigMap and Secret need the key `kong.yml`.
dblessConfig:
  configMap: ""
  secret: ""
  config: ""

# A PostgreSQL server for tests. For production, use one with backups and set `env.pg_host`.
postgresql:
  enabled: false
  image:
    registry: docker.io
    repository: postgres
    tag: "17"
  auth:
    username: kong
    database: kong
    # Unset: `env.pg_password`, or generated.
    password: ""
    # A Secret with the key `password`, instead.
    existingSecret: ""
  primary:
    persistence:
      size: 8Gi
      storageClass: ""
    resources: {}

# Custom plugins in Lua, from ConfigMaps or Secrets.
plugins: {}
#   configMaps:
#     - pluginName: rewriter
#       name: kong-plugin-rewriter

# Secrets that are mounted at /etc/secrets/NAME.
secretVolumes: []
# ConfigMaps and Secrets to mount: `name`, `mountPath` and, for a single key, `subPath`.
extraConfigMaps: []
extraSecrets: []
# Other manifests.
extraObjects: []

deployment:
  serviceAccount:
    create: true
    automountServiceAccountToken: false
  daemonset: false
  hostNetwork: false
  prefixDir:
    sizeLimit: 2Gi
  tmpDir:
    sizeLimit: 1Gi

# For the Deployment or DaemonSet. Pods with a volume are replaced one at a time.
updateStrategy: {}
resources: {}
nodeSelector: {}
tolerations: []
# Unset: pods run on different nodes if possible.
affinity: {}
topologySpreadConstraints: []
priorityClassName: ""
podAnnotations: {}
podLabels: {}
deploymentAnnotations: {}
extraLabels: {}

autoscaling:
  enabled: false
  # Unset: 3 if the pods have volumes, and otherwise 2.
  minReplicas:
  maxReplicas: 5
  behavior: {}
  # Replaces the target for the CPU in `metrics`.
  # targetCPUUtilizationPercentage: 80
  metrics:
    - type: Resource
      resource:
        name: cpu
        target:
          type: Utilization
          averageUtilization: 80

# More pods for the same services, which get their configuration from the others and have no volume. See "Followers" in README.md.
followers:
  enabled: false
  # Whether members reject all changes from followers, including the tokens and sessions that plugins store.
  readOnly: false
  # For a fixed number of followers, give both the same value.
  minReplicas: 2
  maxReplicas: 20
  # The autoscaler's target, in percent of the requested CPU.
  targetCPUUtilizationPercentage: 70
  # The autoscaler's metrics, instead of that target.
  metrics: []
  behavior: {}
  podDisruptionBudget:
    enabled: true
    maxUnavailable: 25%
  networkPolicy:
    # Only allows connections to the ports of the proxy and of the status API.
    enabled: false
    # If there are rules here, followers can only connect to what they allow, to members, and to port 53.
    egress: []
  # Settings that differ from those in `env`.
  env: {}
  # Followers don't take these two from the other pods. Unset: they run on different nodes if possible.
  affinity: {}
  topologySpreadConstraints: []
  # Followers have the following values of the other pods, unless you replace them here: resources, nodeSelector, tolerations,
  # priorityClassName, podAnnotations, podLabels, customEnv, envFrom, secretVolumes, extraSecrets, lifecycle and
  # terminationGracePeriodSeconds. "Followers" in README.md says which secrets they don't inherit.

# For all pods but the followers.
podDisruptionBudget:
  # Unset: true if there are at least two such pods, no other budget covers them, and no chart before 0.4.0 has installed the release.
  enabled:
  # maxUnavailable: 1
  # minAvailable: "50%"

# For the Prometheus operator.
serviceMonitor:
  enabled: false
  # The operator gives each target a label "service". With false, Prometheus renames Troop's own label to exported_service.
  honorLabels: true

# Probes of /status or /status/ready on a port of the Admin API go to the status API instead.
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

lifecycle:
  preStop:
    exec:
      # Gives load balancers time to stop sending requests.
      command: [sh, -c, "kong drain; sleep 10"]
# 10 seconds for preStop and 30 for requests in progress, plus a reserve.
terminationGracePeriodSeconds: 60

# Whether the platform chooses the user and group IDs of pods. The ID 10001 below is then left out. Unset: true on OpenShift.
platformAssignsIds:
securityContext:
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
containerSecurityContext:
  enabled: true
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  readOnlyRootFilesystem: true
  allowPrivilegeEscalation: false
  capabilities:
    drop: [ALL]

# Whether the console listens on all addresses of a pod. Otherwise, use kubectl port-forward with port 8002.
manager:
  enabled: false
  http:
    enabled: true
    containerPort: 8002
  tls:
    enabled: true
    containerPort: 8445

# Kong's values for what Troop doesn't have or need. Those that would change how requests are handled can't be enabled.
certificates:
  enabled: false
cluster:
  enabled: false
clustertelemetry:
  enabled: false
enterprise:
  enabled: false
podSecurityPolicy:
  enabled: false
