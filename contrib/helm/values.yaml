# Required, because no image is published. Build one from contrib/Containerfile.
image: ""
imagePullSecrets: []

# The number of nodes: 1, 3, 5 or 7. All of them vote. An upgrade can raise it, but not lower it.
size: 3
# These two are fixed when the cluster is created. The default name is that of the release.
shards: 1
clusterId: ""

# Keeps the cluster at this feature level, so that it can go back to an earlier image: 13 for 0.8.0.
# Set it before or together with the new image. 0 ends the hold, and with it the way back.
holdLevel: 0

# A node derives the limit of its store from these. 3 GiB of memory are enough for 1 GiB of data.
resources:
  requests: {cpu: 500m}
  limits: {memory: 3Gi}
# Kubernetes fixes these at the installation. To grow the volumes later, edit their claims.
storage:
  size: 10Gi
  className: ""

# No two nodes share a value of this label. Use topology.kubernetes.io/zone for zones, or "" for a single machine.
spreadOver: kubernetes.io/hostname
nodeSelector: {}
tolerations: []
priorityClassName: ""
podLabels: {}
podAnnotations: {}
# These override the two above for the pods of jobs and of the archive. Turn sidecars off here if they keep a job from
# ending, for example with the label sidecar.istio.io/inject: "false".
jobPods:
  labels: {}
  annotations: {}
# The user and group of all pods. On OpenShift, set it to null.
runAs: 999

# Further settings of config/reference.toml: lines of TOML for each table. For example:
#   log: level = "debug"
#   http: api = "write"
config: {}

# The users of applications. Each gets the secret RELEASE-user-NAME, and the notes show how a pod uses it. A name has
# lower-case letters, digits and dashes. For example:
#   shop:
#     write: [shop/]     # prefixes of the keys that it may read and write; "" stands for all keys
#     read: [config/]
#     jobs: false
#     admin: false
#     tokenSecret: ""    # your own secret with a `token`, which `helm template` and Argo CD need
#   old: false           # removes a user; with --reuse-values, Helm ignores null here
users: {}

# Before anything changes, hooks check that the image starts, that it accepts the configuration and the feature level,
# and, if pods are to be replaced, that the cluster can spare a node.
checks:
  enabled: true
  # Skips the last check, for an upgrade that is the cure. Set it to the number of the new revision, so that
  # --reuse-values does not skip the check forever, or to true.
  allowUnhealthy: false
  # The time for each hook, which includes scheduling its pod and pulling the image.
  timeoutSeconds: 240

# By default, the chart creates certificates for ten years, and finds them again at each upgrade. Tools that use
# `helm template`, such as Argo CD, cannot find them, and need one of the other two sources.
tls:
  # A secret with ca.crt, tls.crt and tls.key, such as those of `quorate cert`. Browsers and clients of etcd also
  # need the name that they use: `--host RELEASE-client.NAMESPACE.svc`.
  secret: ""
  certManager:
    enabled: false
    # If empty, the chart creates an authority. Every certificate of the issuer for node.quorate.internal has the
    # rights of a node, so do not share the issuer.
    issuerRef: {}
  # Further DNS names of the certificate. An upgrade can add some.
  hosts: []
  clusterDomain: cluster.local

etcd:
  # Serves etcd's API with TLS. Clients log in as users.
  enabled: false
  port: 2379
  # A secret with ca.crt. Clients then need a certificate from it, whose common name is their user.
  clientAuthoritySecret: ""

backup:
  enabled: false
  schedule: "17 */6 * * *"
  keep: 28
  # A bucket instead of a claim: s3://BUCKET/PATH/, gs://... or az://... See `bucket` below.
  url: ""
  # An existing claim. Without this and `url`, the chart creates RELEASE-backups, which `helm uninstall` keeps.
  claim: ""
  # For 29 backups of 1 GiB. Choose a class that does not fail with the volumes of the nodes.
  size: 32Gi
  className: ""

# Runs a follower that saves every change, so that any second can be restored. It needs an image of 0.8.0 or later, and
# ephemeral storage for one backup.
archive:
  enabled: false
  keepFor: 7d
  # The time between two files of changes. A disaster loses about this much, and a second.
  interval: 1s
  # A bucket instead of a claim. It can be backup.url. See `bucket` below.
  url: ""
  # An existing claim. Without this and `url`, the chart creates RELEASE-archive, which `helm uninstall` keeps.
  claim: ""
  # For the changes of the period, and a backup for each day. Choose a class that does not fail with the nodes' volumes.
  size: 32Gi
  className: ""

# Fills a new release from a backup file on this claim, or below this URL. The cluster serves no client before that.
restore:
  claim: ""
  url: ""
  # A name, or `latest` for the newest scheduled backup or the end of the archive. If that is of a cluster that was
  # founded again or has lost all its keys, `latest` fails, and lists the choices. `archive/line-...` chooses a line.
  file: ""

# The access to backup.url, archive.url and restore.url, which only the pods that use them get.
bucket:
  # A secret with environment variables, such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. Its keys are also files in
  # /etc/quorate/bucket, for variables that name a file, such as SSL_CERT_FILE.
  secret: ""
  # Further variables, such as AWS_REGION and AWS_ENDPOINT_URL.
  env: {}
  # An existing service account, to which your cloud gives access without a secret.
  serviceAccount: ""

# After the loss of most volumes: stops all pods, and recovers from the volume of this node. See docs/deployment.md.
recover:
  node: 0
  # Without this, the job only shows what the volume contains.
  confirm: false

# For the Prometheus Operator.
monitoring:
  # A secret with the `token` of any user. Enables the PodMonitor and the alerts.
  tokenSecret: ""
  labels: {}
  # The age of the last verified backup at which an alert fires. Raise it if you back up less often than daily.
  maxBackupAgeHours: 26

networkPolicy:
  enabled: true
  # Who may connect to any port. By default, the pods of the namespace.
  clients:
    - podSelector: {}
  # Who else may connect to the HTTP port, such as Prometheus.
  monitors:
    - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}
