# Enables TLS for the members in kubernetes.yaml. Create the secret first (see README.md), then run:
#   kubectl patch statefulset orders --patch-file kubernetes-tls.yaml
spec:
  template:
    spec:
      containers:
      - name: server
        env:
        - {name: TLS, value: "--cert /tls/tls.crt --key /tls/tls.key --ca /tls/ca.crt --server-name orders --member orders"}
        # Round 1 of 3: accept both TLS and plaintext. See README.md for the other rounds.
        - {name: PLAIN, value: "--accept-plain --connect-plain"}
        # Probes present no certificate, so they get the status code but no details.
        livenessProbe: {httpGet: {path: /livez, port: status, scheme: HTTPS}}
        readinessProbe: {httpGet: {path: /readyz, port: status, scheme: HTTPS}}
        volumeMounts: [{name: tls, mountPath: /tls, readOnly: true}]
      volumes:
      - {name: tls, secret: {secretName: orders-tls}}
