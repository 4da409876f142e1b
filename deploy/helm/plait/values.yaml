# See docs/operations/kubernetes.md. NAME is the release's name, which its objects and pods also have.

# Default: plait:VERSION. Build the image, and push it to a registry that your cluster can reach.
image: ""
imagePullPolicy: IfNotPresent
imagePullSecrets: []
# Replaces NAME, for example in a subchart.
fullnameOverride: ""
clusterDomain: cluster.local
# IPv4 or IPv6: the family of the pods' and Services' first address. The nodes listen only on that.
ipFamily: IPv4
# Omits the user and group ids of podSecurityContext, so that OpenShift assigns them.
openShift: false

# For a trial: no TLS, no logins and no Secrets. Every pod that reaches the cluster has full access.
insecure: false

# Change it with `helm upgrade`, which moves the data first, and not with `kubectl scale`.
replicas: 3
# The pods that create the cluster. Never change it afterwards.
initialReplicas: 3
# After `plait recover`: the surviving pod's ordinal, such as 1 for NAME-1. Keep it set from then on.
recoveredFrom: null
# Broker processes per pod, each of which uses one core. Raise the resources with it.
shards: 1
# Partitions that coordinate consumer groups and transactions, fixed when the cluster is created.
# Default: initialReplicas times shards, from 8 to 64
coordinators: null

protocols: {amqp: true, kafka: true, sqs: true, redis: true, rabbitmqApi: true}

# The names of existing Secrets. The chart creates none.
secrets:
  # Has the key `password`. Default: NAME-admin
  admin: ""
  # Both have the keys `tls.crt`, `tls.key` and `ca.crt`. Defaults: NAME-tls and NAME-peer-tls
  tls: ""
  peerTls: ""
  # Has the key `secret`. Default: NAME-cluster, or none if `insecure` is set
  cluster: ""
  # The Secret that `cluster` named before, during a rotation
  previousCluster: ""
# accept, prefer and require are the steps by which a running cluster adopts TLS between nodes.
peerTlsMode: require

# Lets cert-manager write the TLS Secrets. Each is an issuerRef, such as {name: internal-ca, kind: ClusterIssuer}.
certManager:
  issuer: {}
  # Must sign nothing else, because each of its certificates can act as a node.
  peerIssuer: {}
# Further host names (no wildcards) or IP addresses by which clients and browsers reach the cluster.
hosts: []

resources:
  requests: {cpu: 500m, memory: 512Mi}
  limits: {memory: 2Gi}
# Kubernetes cannot change these later. To grow the volumes, edit their claims.
storage:
  size: 10Gi
  className: ""

# Spreads the pods over zones, and each partition's replicas too. Creates a ClusterRole that may read nodes.
zones:
  enabled: false
  label: topology.kubernetes.io/zone

service:
  type: ClusterIP
  annotations: {}
# A Service per pod, for Kafka clients outside Kubernetes.
kafkaExternal:
  # The HOST:PORT at which clients reach each pod, in the pods' order. An IPv6 address goes in brackets.
  addresses: []
  # LoadBalancer, NodePort or ClusterIP. With NodePort, PORT is the node port.
  type: LoadBalancer
  # {host} stands for the pod's HOST.
  annotations: {}

archive:
  # Turns on continuous backup (docs/operations/archive.md), for example to s3://BUCKET/PREFIX.
  url: ""
  # The time between checkpoints, and how far back a restore can go. The units are s, m, h and d.
  interval: 1m
  keep: 7d
  # Its keys become variables, such as AWS_ACCESS_KEY_ID.
  credentialsSecret: ""
  # Has the key `key`, which encrypts the archive.
  keySecret: ""

# Runs `plait apply` after each install, upgrade and rollback.
apply:
  # YAML or JSON from --set-file apply.definitions=FILE, or a map. In a map, quote names such as "007" and "no".
  definitions: null
  # A user's `password_file: passwords/KEY` reads this Secret.
  passwordsSecret: ""
  # Passes --prune, also for `issuers`.
  prune: false
  # Passes --force once, for this version of the definitions. The log of the refused job names the version.
  forceVersion: ""
  # Passes --force in the Helm upgrade with this revision number. Give it with --set, and not in a file.
  forceAtRevision: 0
# Token issuers by name, as in the section `issuers` of the definitions. A removed one stays trusted unless
# `apply.prune` is set. To remove the last one, set {}. With `kubernetes: true`, the nodes mount their service account.
issuers: null

disruptionBudget:
  enabled: true
# The peer ports admit only Plait's own pods.
networkPolicy:
  enabled: true
  # The NetworkPolicy peers that may reach the other ports, including Prometheus. Default: all
  from: []
  # Set false if the network plugin has no port ranges. The policy then lists the ports of all 64 possible shards.
  endPort: true
# Both need the Prometheus operator. The rules cover all clusters, so enable them in one release.
prometheus:
  podMonitor: false
  # A Secret with the keys username and password, of a user with the tag monitoring. Queues' metrics need it.
  loginSecret: ""
  rules: false
  labels: {}

# A stopping pod waits for other nodes that are down, until 30 s of this remain.
terminationGracePeriodSeconds: 180
podSecurityContext: {runAsUser: 10001, runAsGroup: 10001, fsGroup: 10001}
serviceAccountAnnotations: {}
# For every pod, including those of the hooks
podAnnotations: {}
podLabels: {}
# Further or other values for the hooks' pods, for example to keep a sidecar out of them
hooks:
  podAnnotations: {}
  podLabels: {}
priorityClassName: ""
nodeSelector: {}
tolerations: []
affinity: {}
# Flags of `plait serve`
extraArgs: []
# These three also reach the hooks that log in.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
