{{- /*
An upgrade must not run this job: after the loss of all volumes, it would create an empty cluster.
It is not a post-install hook, because `helm install --wait` runs those once the pods are ready,
and the pods are not ready until the cluster exists.
*/}}
{{- if and .Release.IsInstall .Values.init.enabled }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-init
spec:
  backoffLimit: 20 # the pods may wait a long time for nodes and volumes
  template:
    metadata:
      labels: { {{- include "jraft.labels" . }}, app.kubernetes.io/component: init}
    spec:
      {{- include "jraft.pod" . | nindent 6 }}
      restartPolicy: OnFailure
      containers:
      - name: init
        {{- include "jraft.container" . | nindent 8 }}
        resources:
          requests: {cpu: 50m, memory: 32Mi}
        command: [jraft-admin]
        args:
        - {{ include "jraft.addresses" (list . .Values.replicas) }}
        - cluster
        - init
        - --if-absent # the volumes may remain from an earlier installation
        - --shards={{ .Values.init.shards }}
        - --replicas={{ .Values.init.replicasPerShard }}
        - --machines={{ .Values.replicas }}
      {{- if .Values.tlsSecret }}
        {{- include "jraft.tlsArgs" . | nindent 8 }}
        volumeMounts:
        - {name: tls, mountPath: /tls}
      volumes:
      - {name: tls, secret: {secretName: {{ quote .Values.tlsSecret }}}}
      {{- end }}
{{- end }}
