# Must contain the program and jraft-admin. See ../Dockerfile.
image: jraft
imagePullSecrets: []
# The program and its own arguments. The chart appends those of `jraft_cluster::cli::MachineArgs`.
command: [jraft-kv, serve, --listen=0.0.0.0:6379]
# The port of the service for clients. Clients that use `ClusterClient` need the Raft port, 8081.
clientPort: 6379

# The number of pods. Before you lower it, drain the pods with the highest ordinals.
replicas: 3

# How long a pod that is being deleted keeps running while a shard needs it for its quorum. After
# that time, Kubernetes stops it anyway.
maxStopDelaySeconds: 3600

# error, warn, info or debug.
logLevel: info

# The job that creates the cluster. Only `helm install` runs it.
init:
  # Disable it to restore a backup, or if your tool runs `helm template`, which cannot distinguish
  # an upgrade from an installation.
  enabled: true
  # Only a restore into a new cluster can raise this.
  # One is fastest on three pods, and lets jraft-kv combine any keys. To grow
  # beyond three pods, allow at least four per pod, for the largest size of the cluster.
  shards: 1
  # 3 or 5. With fewer pods, each pod has a replica of every shard.
  replicasPerShard: 3

# The name of a secret with tls.crt, tls.key and ca.crt, for the Raft and status ports. The
# certificate must have the name of the release as a DNS name.
tlsSecret: ""
# For jraft-kv: the name of a secret with the key `password`. Required with `tlsSecret`.
passwordSecret: ""

# The volume of each pod. Kubernetes rejects an upgrade that changes these values.
storage:
  size: 10Gi
  className: ""

# There is no CPU limit, because throttling delays heartbeats and causes elections.
resources:
  requests: {cpu: 250m, memory: 512Mi}

# The sources that may connect, in addition to the pods of the release. Each list holds
# NetworkPolicyPeer objects, and by default selects all pods of the namespace.
networkPolicy:
  enabled: true
  clients: [{podSelector: {}}]
  monitoring: [{podSelector: {}}]
