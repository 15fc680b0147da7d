# TLS for the members of kubernetes.yaml: kubectl patch statefulset orders --patch-file kubernetes-tls.yaml. README.md says what comes before.
spec:
  template:
    spec:
      containers:
      - name: server
        env:
        - {name: TLS, value: "--cert /tls/tls.crt --key /tls/tls.key --ca /tls/ca.crt --server-name orders --member orders"}
        # The first of three rounds: a running group takes TLS beside plain connections. README.md tells the others.
        - {name: PLAIN, value: "--accept-plain --connect-plain"}
        # Kubernetes shows no certificate. So it only learns whether the member is well, and not what is wrong.
        livenessProbe: {httpGet: {path: /livez, port: status, scheme: HTTPS}}
        readinessProbe: {httpGet: {path: /readyz, port: status, scheme: HTTPS}}
        volumeMounts: [{name: tls, mountPath: /tls, readOnly: true}]
      volumes:
      - {name: tls, secret: {secretName: orders-tls}}
