# Three members of the group "orders". See README.md for scaling and TLS.
#   kubectl apply -f kubernetes.yaml
apiVersion: v1
kind: Service
metadata: {name: orders}
spec:
  clusterIP: None                       # headless, for per-pod names such as orders-0.orders
  publishNotReadyAddresses: true        # members must resolve each other to become ready
  selector: {app: orders}
  ports: [{name: raft, port: 8081}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: orders}
spec:
  serviceName: orders
  replicas: 3
  podManagementPolicy: Parallel         # the first pod cannot become ready on its own
  selector: {matchLabels: {app: orders}}
  template:
    metadata: {labels: {app: orders}}
    spec:
      terminationGracePeriodSeconds: 45 # longer than a shutdown can take
      securityContext: {fsGroup: 10001} # makes the volume writable by the image's user
      containers:
      - name: server
        image: counter-server
        env:
        # The initial configuration. Set it to "-" after bootstrap, to prevent a second bootstrap.
        - {name: INITIAL_CONF, value: "orders-0.orders:8081,orders-1.orders:8081,orders-2.orders:8081"}
        command: [sh, -c]
        args:
        - |
          ME=$HOSTNAME.orders:8081
          case $INITIAL_CONF in *$ME*) ;; *) INITIAL_CONF=- ;; esac  # other pods wait to be added
          exec counter-server /data orders $ME $INITIAL_CONF --listen 0.0.0.0:8081 --status 0.0.0.0:9090 $TLS $PLAIN
        ports: [{name: raft, containerPort: 8081}, {name: status, containerPort: 9090}]
        livenessProbe: {httpGet: {path: /livez, port: status}, periodSeconds: 10, timeoutSeconds: 6, failureThreshold: 6}
        readinessProbe: {httpGet: {path: /readyz, port: status}, periodSeconds: 2}
        volumeMounts: [{name: data, mountPath: /data}]
      affinity:                         # at most one member per machine
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - {labelSelector: {matchLabels: {app: orders}}, topologyKey: kubernetes.io/hostname}
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Gi}}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: orders}
spec: {maxUnavailable: 1, selector: {matchLabels: {app: orders}}}
