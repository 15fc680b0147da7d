# Must contain the program and jraft-admin. See ../Dockerfile.
image: jraft
imagePullSecrets: []
# `cluster` if the program has `jraft_cluster::cli::MachineArgs`, and `group` if it has
# `jraft_core::cli::MemberArgs`.
kind: cluster
# The program and its own arguments. The chart appends the common ones.
command: [jraft-kv, serve, "--listen=$(LISTEN_HOST):6379"]
# The port of the service for clients. Clients that use `ClusterClient` need the Raft port, 8081.
clientPort: 6379
# The address of all ports, which `command` gets as $(LISTEN_HOST). The default accepts IPv4 and
# IPv6. Nodes whose kernel has no IPv6 need 0.0.0.0.
listenHost: "[::]"

# The number of pods. Before you lower it, drain or remove the pods with the highest ordinals.
replicas: 3

# How long a pod that is being deleted keeps running while a shard or the group needs it for its
# quorum. After that time, Kubernetes stops it anyway.
maxStopDelaySeconds: 3600
# The time for the shutdown that follows. That takes at most 9 s, or 30 s if the process hangs. If
# you raise the option shutdown_timeout_ms, raise this by as much.
shutdownSeconds: 45

# error, warn, info or debug.
logLevel: info

# The job that creates the cluster or the group. Only `helm install` runs it.
init:
  # Disable it to restore a backup.
  enabled: true
  # For a cluster. Only a restore into a new cluster can raise this.
  # One is fastest on three pods, and lets jraft-kv combine any keys. To grow
  # beyond three pods, allow at least four per pod, for the largest size of the cluster.
  shards: 1
  # For a cluster: 3 or 5. With fewer pods, each pod has a replica of every shard.
  replicasPerShard: 3

# A pod that runs `jraft-admin archive run`, so that any second can be restored.
archive:
  # s3://BUCKET/PREFIX. Without it, there is no such pod.
  url: ""
  # For how long each second stays restorable. Older data is deleted.
  keep: 14d
  # The name of a Secret with environment variables: AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, and
  # AWS_REGION or AWS_ENDPOINT_URL.
  envSecret: ""
  # In place of those keys: a service account that has a role.
  serviceAccountName: ""

# The name of a Secret whose key `secret` has the file of `jraft-admin new-secret`. By default, the
# chart generates RELEASE-raft.
raftSecret: ""
# Instead, for your own CA: the name of a Secret with tls.crt, tls.key and ca.crt. The certificate
# must have the name of the release as a DNS name.
tlsSecret: ""
# For jraft-kv: the name of a Secret with the key `password`. By default, the chart generates
# RELEASE-password.
passwordSecret: ""

# Runs without TLS, and generates no Secret. Anyone who reaches a pod can then read and change all
# data.
insecure: false
# Enables TLS in a release that runs without it: upgrade with `connect`, then with `accept`, and then
# with `reject`. Until then, the pods also accept plaintext from anyone.
plaintext: reject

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
