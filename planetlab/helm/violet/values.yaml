# The manual is docs/kubernetes.md in Violet's source tree.

# Number of nodes. To lower it, first run `violet-client leave` on the highest ordinals.
replicaCount: 3

image:
  # Push the image that `make dist` builds to your registry, and name it here.
  repository: violet
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Replaces "violet" in names and labels. Needed if a parent chart depends on this one twice. Choose at installation.
# A parent chart may also pass `enabled`, for its condition, and `global`. This chart reads neither.
nameOverride: ""
# Replaces the base name of all objects.
fullnameOverride: ""
clusterDomain: cluster.local

ports:
  # UDP for clients, replication and gossip; TCP for large values, repair and tools.
  violet: 4410
  # HTTP for probes, metrics and the status page.
  admin: 9410

# The memory limit is required: memory-mib is 90% of it, less 42 MiB.
# Avoid a CPU limit. A node that is throttled for fence-after-ms stops serving until it has caught up.
resources:
  requests:
    cpu: 250m
  limits:
    memory: 512Mi

# Kubernetes does not allow changing these after installation.
persistence:
  # If false, the nodes have no volume and no log, as suits a cache. A restarted pod refills from the other replicas.
  # If true, writes are fsynced before they are acknowledged, unless you set settings.durability or settings.backups.
  enabled: true
  # Allow about three times the memory limit, plus the writes of reply-window-ms.
  size: 2Gi
  # Empty selects the default class.
  storageClass: ""

# Use the pod name as member ID, so that a pod that loses its volume refills as the same member.
# If false, the ID lives only in the volume. Choose at installation.
nodeIdFromName: true

# Use the pod's topology.kubernetes.io/zone label as its site, so that a key's replicas go to different zones.
# This has no effect unless the API server copies that label from the node (PodTopologyLabelsAdmission).
# A site has at most 32 bytes. A pod that returns in another zone also moves the data of other pods.
siteFromZone: true

# Nodes that must see each other to found a new cluster. 0 means replicaCount, or a majority of wideArea.hosts.
bootstrapExpect: 0

security:
  # A Secret with the entries cluster.key and admin.token, and backup.key for backup.enabled.
  # If empty, the chart generates one and keeps it across upgrades.
  # Tools that render with `helm template`, such as Argo CD, need existingSecret: the chart generates no key there.
  existingSecret: ""
  # A Secret with the entry client.key. If set, every client request must be authenticated with it.
  # If this and allowClients are empty, `helm install` generates a key in the Secret NAME-client-key. Upgrades keep that
  # key until you delete its Secret or name another one. `helm template` needs one of the two values.
  clientKeySecret: ""
  # Addresses or CIDR networks that may send requests. Include the pod network, for top, leave and backups.
  # [any] admits everyone, and verifies no source. If empty, every client with the key is admitted.
  allowClients: []
  # Secrets to mount at /etc/violet/secrets/NAME, for settings such as tls-cert-file and memcached-auth-file.
  extraSecrets: []

# Entries of violet.toml; see docs/reference/settings.md. A change restarts the pods one by one.
settings:
  admin-commands: key
  verify-source: "on"
  # A Service translates only the replies of the pod that received the request.
  reply-mode: proxy
  # A pod that returns within 10 minutes keeps its partitions, so restarts and node drains move no data.
  forget-after-ms: 600000

# The Service for clients.
service:
  type: ClusterIP
  port: 4410
  # Whether the port also carries TCP, which large values need: true, false or auto.
  # To change this, or the port of a Service with TCP, delete the Service first.
  # auto gives TCP to a new ClusterIP Service; some load balancers refuse two protocols. Set it yourself with Argo CD.
  tcp: auto
  annotations: {}
  loadBalancerSourceRanges: []

# A TCP port for memcached clients, on the pods and on the Service.
# It needs security.allowClients, a login or required client certificates; with a client key, one of the last two.
memcached:
  enabled: false
  port: 11211
  # Allow flush_all, which Django's cache.clear() sends. That needs admin-commands=open, which also lets every admitted native
  # client stop a node, so a client key or networkPolicy must guard the native port.
  allowFlush: false

# Admits only this release's own pods and the peers listed here, such as {podSelector: {matchLabels: {app: shop}}}.
# An empty list admits nobody. Egress is not restricted.
networkPolicy:
  enabled: false
  # To ports.violet, over UDP and TCP.
  clients: []
  # To memcached.port.
  memcachedClients: []
  # To ports.admin. List Prometheus here.
  monitoring: []

# A CronJob that takes a snapshot with the read-only backup key.
backup:
  enabled: false
  # The PersistentVolumeClaim for the backups. It is yours, so that it outlives the release.
  existingClaim: ""
  schedule: "0 3 * * *"
  timeZone: Etc/UTC
  # After each successful backup, all but this many are deleted.
  keep: 7
  activeDeadlineSeconds: 21600
  # Violet's image has no shell, so the Job copies /bin/busybox from this one. It must be statically linked.
  shellImage: docker.io/library/busybox:1.37.0-musl
  resources:
    requests:
      cpu: 250m
    limits:
      memory: 512Mi
  # Only for `helm template`: the path of a backup in the claim, for which templates/restore-job.yaml renders a Job.
  restore: ""

podDisruptionBudget:
  enabled: true
  maxUnavailable: 1
  # AlwaysAllow lets a drain remove unready pods even when the budget is spent, including one that is still catching up.
  unhealthyPodEvictionPolicy: IfHealthyBudget

# Spreading of the StatefulSet's pods: Preferred, Required or Disabled.
spread:
  # Pod counts of the zones differ by at most one.
  zones: Preferred
  # No two pods share a host.
  hosts: Preferred

# Timing of the probes. /healthz answers during log replay, so a large volume needs no longer startup probe.
startupProbe:
  periodSeconds: 1
  timeoutSeconds: 1
  failureThreshold: 120
livenessProbe:
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 6
readinessProbe:
  periodSeconds: 1
  timeoutSeconds: 1
  failureThreshold: 3

# A terminating pod keeps serving for this long, so that kube-proxy stops sending it new clients first.
preStopSeconds: 3
# Must cover preStopSeconds and the final fsync, which may take 10 s.
terminationGracePeriodSeconds: 30

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]

podAnnotations: {}
podLabels: {}
priorityClassName: ""
nodeSelector: {}
tolerations: []
affinity: {}
# Further volumes of the nodes' pods, such as a CSI secret store, and their mounts.
extraVolumes: []
extraVolumeMounts: []

# Needs the Prometheus Operator's CRDs.
serviceMonitor:
  enabled: false
  interval: 15s
  labels: {}
  # The endpoint's tlsConfig, which switches it to HTTPS. Needed with settings.admin-tls=require.
  # With settings.tls-client-ca-file it must also have cert and keySecret.
  tlsConfig: {}
  # The name and key of a Secret entry with the token of settings.metrics-token-file. If empty, the admin token is used.
  credentials: {}

# The rules of `violet print alerts`, restricted to this release's pods. Needs serviceMonitor.enabled.
prometheusRule:
  enabled: false
  labels: {}
  # Names of alerts to leave out.
  disabled: []

# Replaces the StatefulSet with a hostNetwork DaemonSet; see values-wide-area.yaml.
wideArea:
  enabled: false
  # Kubernetes node names, each with a site.
  hosts: {}
  # A directory that exists on each host and belongs to runAsUser. If empty, each new pod refills from the other replicas.
  hostPath: ""

# A Job that `helm test` runs. It cannot use a client key, so its address must be in security.allowClients.
testClient:
  enabled: false
  # Arguments of violet-testclient. The chart adds the servers and --json.
  args: [load, --rate=200, --seconds=30, --keys=1000, --read-all]
  activeDeadlineSeconds: 1800
  # The Job and its log are deleted after this time.
  ttlSecondsAfterFinished: 86400
  resources:
    requests:
      cpu: 250m
    limits:
      memory: 256Mi
  nodeSelector: {}
