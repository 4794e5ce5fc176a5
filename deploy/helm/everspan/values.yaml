# docs/operations/kubernetes.md explains the installation step by step. `helm` checks these values against
# values.schema.json.

image:
  # Name of your image, without a tag: build it with deploy/Dockerfile.
  repository: ""
  # The chart's appVersion by default.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Number of nodes: one pod each, named RELEASE-1 and so on.
nodes: 3

# Number of initial cluster members: 1, 3 or 5. This and `shards` cannot change after the installation.
founders: 3

# Number of shards at the installation. The cluster splits them as it gains cores and data.
shards: 16

# Settings of the server by section, as in config/everspan.toml:
#
#     settings:
#       limits:
#         requests_per_second_max: 5000
#       auth:
#         jwt_keys: ["https://idp.example.com/.well-known/jwks.json"]
#
# The chart itself sets addresses, the data directory, the cluster and the files of certificates and keys.
settings: {}

tls:
  # Certificates for mutual TLS between nodes. With authentication and neither of these values, the chart makes them.
  # To add them later, set settings.cluster.tls_optional for that upgrade.
  nodes:
    # cert-manager creates a CA for this release, and issues the nodes' certificate from it.
    certManager: false
    # Or a secret of your own with tls.crt, tls.key and ca.crt.
    secret: ""
  # TLS for clients, on the gRPC port and the HTTP port.
  clients:
    # An issuer of cert-manager, such as {name: internal, kind: ClusterIssuer}.
    issuer: {}
    # Or a secret of your own with tls.crt, tls.key and ca.crt.
    secret: ""
    # Names in the certificate. By default those of the service. Clients inside the release use the first.
    names: []
    # Whether a public CA signs the certificate, so that there is no ca.crt.
    publicAuthority: false
    # A secret with ca.crt, the CA that signs client certificates. Clients must then present a certificate.
    clientAuthority: ""

# A secret whose `key` has full access (auth.admin_key_file). With it, clients have to authenticate, and the jobs of
# this chart use this key.
adminKeySecret: ""

# Without authentication, the chart requires this: anyone who reaches the ports then has full access.
allowAnonymous: false

# Who may connect to the nodes. Other nodes of the release are always allowed.
networkPolicy:
  enabled: true
  # Peers of a NetworkPolicy that may reach the gRPC port and the HTTP port. By default all pods of the namespace.
  clients:
    - podSelector: {}
  # Other namespaces whose pods may reach the gRPC port, such as those of KEDA and of Temporal's worker controller.
  namespaces: []

service:
  # With another type, also allow the external client addresses: networkPolicy.clients takes an `ipBlock`.
  type: ClusterIP
  annotations: {}
  # More names for the service within Kubernetes, such as temporal-frontend.
  aliases: []

# Seconds for which a pod must be ready before an update stops the next one, for example to watch a new release. The
# nodes need no such pause. Kubernetes 1.31 to 1.33 ignore it.
minReadySeconds: 0

storage:
  # Use local SSDs: every change waits for an fsync.
  className: ""
  # After a change, `helm upgrade` prints the command that grows the volumes.
  size: 20Gi

# There is no CPU limit: a node starts a thread for each core that it may use.
# Its memory budget is three quarters of the memory limit.
resources:
  requests:
    cpu: "1"
    memory: 2Gi
  limits:
    memory: 2Gi

# For the jobs that back up, restore and change the nodes. By default `resources`, with requests of 100m and 128Mi.
jobResources: {}

# Extra environment variables for the nodes and the backup verification job: [{name: HTTPS_PROXY, value: …}]
env: []
envFrom: []

# The zone of a node is the label topology.kubernetes.io/zone of its pod, which Kubernetes sets from 1.35 on. For earlier
# releases, name the zone of each pod: {1: a, 2: b, 3: c}.
zones: {}

# IDs of nodes that replace lost ones, from 101 on: {2: 102} makes pod RELEASE-2 node 102. Never reuse an ID.
# A node that only lost its volume keeps its ID.
numbers: {}

backup:
  # Location of the continuous backup: a URL such as "s3://BUCKET/PREFIX", or a directory within `volumeMounts`.
  # `settings.backup` has its other settings, such as `endpoint`, `region`, and `keep` for how far back it goes.
  to: ""
  # When a job restores the newest restore point and checks it, as a cron schedule in UTC. Empty: never.
  verifySchedule: ""
  # Size of that job's volume, which holds one replica of every shard. By default storage.size.
  verifySize: ""

  # The other keys are for full backups of the whole cluster, written to a volume.
  # When, as a cron schedule in UTC such as "0 3 * * *". Empty: never.
  schedule: ""
  # Number of backups to keep.
  keep: 14
  # An existing volume claim, or the class and size of a new one.
  claim: ""
  className: ""
  size: 50Gi
  # An image with a shell, which names the backups by their time and deletes old ones.
  shellImage: busybox:1.37

standby:
  # Installs a standby of the cluster that has this location in backup.to. It needs no change after a promotion.
  of: ""

# Credentials and encryption keys for the backup storage in backup.to or standby.of.
store:
  # A secret whose `credentials` has lines such as AWS_ACCESS_KEY_ID=…. All its files are in /etc/everspan/store.
  credentialsSecret: ""
  # A secret whose `keys` is a file of `everspan backup new-key`. It encrypts the backup.
  keySecret: ""

# Where clients reach this cluster, as HOST:PORT. The other site's errors refer clients to it. By default the service.
publicAddress: ""

# The service account of the nodes and of the backup verification job, for a cloud's web identity.
serviceAccount:
  # With annotations, the chart creates one: {eks.amazonaws.com/role-arn: "arn:aws:iam::111122223333:role/everspan"}
  annotations: {}
  # Or an existing one.
  name: ""

# Restores the new cluster from this full backup, a directory on the volume for backups.
restore: ""

# For the Prometheus Operator and Grafana.
monitoring:
  # A PodMonitor. Where clients have to authenticate, `keySecret` has an API key for system:read as `key`.
  pods: false
  keySecret: ""
  # Contents of a PrometheusRule: --set-file monitoring.alerts=deploy/prometheus/alerts.yml
  alerts: ""
  # A dashboard for Grafana's sidecar: --set-file monitoring.dashboard=deploy/grafana/everspan.json
  dashboard: ""
  # Labels of these objects by which your operator selects them.
  labels: {}

podAnnotations: {}
# More labels of the nodes and of the backup verification job, such as azure.workload.identity/use: "true".
podLabels: {}
# The user of the image. `null` removes a key, for example where OpenShift chooses the user.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  # Otherwise each start opens the data directory to the group again.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""
# More volumes and where the server finds them, for example a file with JWT signing keys.
volumes: []
volumeMounts: []
