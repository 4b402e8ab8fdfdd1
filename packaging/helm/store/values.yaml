# The manual's page "Kubernetes" has examples. values.schema.json refuses other names than these.

# `replication` runs `replicaCount` hosts, and `standalone` runs one.
architecture: replication
# 1, 3 or 5. It counts all hosts, as each takes reads and writes.
replicaCount: 3
# The number of shards, each with `replicaCount` hosts. 0 runs an ordinary cluster. An installation
# that has data keeps its databases whole on the first shard when it gets more, unless
# `clusterClients` is true. A shard cannot become an ordinary cluster again.
shards: 0
# With shards: true makes Redis clients in database 0 route for themselves, as for a Redis
# Cluster. With false, all clients use the one service. Empty leaves the setting `cluster-clients`
# as it is, which is on for shards that began without data.
clusterClients: ""

# Build packaging/Containerfile, and push it to your registry.
image:
  registry: ""
  repository: store
  # Empty: the chart's version.
  tag: ""
  # sha256:..., in place of the tag.
  digest: ""
  pullPolicy: IfNotPresent
  # Names of secrets.
  pullSecrets: []

auth:
  enabled: true
  # Empty: the first install generates one. With `helm template` or Argo CD, its secret is then
  # immutable: delete that secret when you set a password here.
  password: ""
  existingSecret: ""
  existingSecretPasswordKey: redis-password

# The secret by which hosts recognize each other. Each release needs its own.
clusterKey:
  # Empty: the first install generates one, in an immutable secret.
  existingSecret: ""
  existingSecretKey: cluster.key

# TLS for clients and Sentinel. Traffic between hosts is always encrypted.
tls:
  enabled: false
  # Whether clients need a certificate of the authority in `certCAFilename`.
  authClients: true
  existingSecret: ""
  certFilename: tls.crt
  certKeyFilename: tls.key
  certCAFilename: ca.crt

# The limit for items. Request 1.25 times as much memory, plus 512 MiB.
maxmemory: 400mb
# The text of a redis.conf. The chart overrides `bind`, `port` and `dir`. For the password and TLS,
# use `auth` and `tls`.
commonConfiguration: ""
# Or a ConfigMap with the key redis.conf.
existingConfigmap: ""

sentinel:
  enabled: false
  # Only `store config set sentinel-name NAME` changes it.
  masterSet: mymaster

service:
  type: ClusterIP
  ports:
    redis: 6379
    sentinel: 26379
  annotations: {}
  loadBalancerSourceRanges: []

networkPolicy:
  # The hosts always reach each other on all ports.
  enabled: false
  # false: admit only clients in this namespace with the label NAME-client: "true", and those that
  # the next two values select.
  allowExternal: true
  # Labels of the clients' namespaces, and of their pods. If only one is set, the other matches all.
  ingressNSMatchLabels: {}
  ingressNSPodMatchLabels: {}
  # false: hosts reach only each other, DNS at port 53 and, if they use a bucket, port 443. Add a
  # bucket at another port, a cloud's credential service or a trace collector to `extraEgress`.
  allowExternalEgress: true
  # Further rules, in the format of a NetworkPolicy.
  extraIngress: []
  extraEgress: []
  # Access to the metrics and the dashboard. Their port is closed without `metrics.enabled`.
  metrics:
    # false: admit only the pods that the next two values select.
    allowExternal: true
    ingressNSMatchLabels: {}
    ingressNSPodMatchLabels: {}

# Kubernetes lets none of these change after the install.
persistence:
  # Only a single host can do without a volume. Its data then end with its pod.
  enabled: true
  # A claim for a single host, in place of the values below. That host cannot grow to a cluster.
  # Several hosts use existing claims that are named data-NAME-0, data-NAME-1 and so on.
  existingClaim: ""
  # Empty: the default class. "-": no class.
  storageClass: ""
  accessModes: [ReadWriteOnce]
  size: 8Gi
  annotations: {}

# The limit adds room for slow clients, and for a large value on its way.
resources:
  requests: {cpu: 500m, memory: 1Gi}
  limits: {memory: 3Gi}

metrics:
  # Adds the service NAME-metrics, and the pods' annotations prometheus.io/*. Also opens the metrics
  # and the dashboard to other pods, which otherwise get only the probes if there is a password.
  enabled: false
  # For the Prometheus Operator.
  serviceMonitor:
    enabled: false
    interval: 30s
    additionalLabels: {}
    relabelings: []
    metricRelabelings: []

backup:
  enabled: false
  # s3://BUCKET/PREFIX
  to: ""
  # A secret with the bucket's variables: AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION.
  existingSecret: ""
  # In place of a bucket: a claim that all pods mount at /backups. Several need ReadWriteMany.
  existingClaim: ""
  every: 1h
  keep: 24
  # Also keep the log, to restore any point in time.
  keepLog: false

restore:
  # Arguments of `store restore`, such as [--from=/backups]. A single host runs it on a new volume.
  args: []

# With several hosts, `kubectl drain` takes one at a time.
pdb:
  create: true

# `soft` prefers a machine for each host, and `hard` requires that. `affinity` replaces it.
podAntiAffinityPreset: soft
affinity: {}
# A constraint without a labelSelector gets that of these pods.
topologySpreadConstraints:
  - {maxSkew: 1, topologyKey: topology.kubernetes.io/zone, whenUnsatisfiable: ScheduleAnyway}
nodeSelector: {}
tolerations: []
priorityClassName: ""

# A first start waits for the other pods, and may load Redis's files. This allows ten minutes.
startupProbe: {enabled: true, periodSeconds: 2, timeoutSeconds: 2, failureThreshold: 300}
livenessProbe: {enabled: true, periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6}
# This one cannot be turned off: it keeps an upgrade from stopping a majority.
readinessProbe: {periodSeconds: 2, timeoutSeconds: 2, failureThreshold: 5}
# How long a pod goes on serving after it has left the service.
preStopSeconds: 5
terminationGracePeriodSeconds: 30
# How long a deleted pod keeps running while the cluster would have no majority without it, as in an
# upgrade during which another pod is down. It is added to the grace period. 0 turns the protection off.
majorityWaitSeconds: 86400

podSecurityContext:
  enabled: true
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
containerSecurityContext:
  enabled: true
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}

# Pods need no permissions in Kubernetes. A cloud may grant them a bucket by this account.
serviceAccount:
  create: true
  name: ""
  annotations: {}

# Further arguments of `store redis-server`. Nodes remember our own flags after you remove them
# here, so prefer variables for those: {name: STORE_LOG_SLOW, value: 1s}.
extraFlags: []
extraEnvVars: []
extraVolumes: []
extraVolumeMounts: []

# What a parent chart sets for all its subcharts. It overrides the values above, except that the
# pull secrets are added, and that `defaultStorageClass` only fills a gap.
global:
  imageRegistry: ""
  imagePullSecrets: []
  storageClass: ""
  defaultStorageClass: ""
  redis:
    password: ""

nameOverride: ""
fullnameOverride: ""
clusterDomain: cluster.local
commonLabels: {}
commonAnnotations: {}
podLabels: {}
podAnnotations: {}
