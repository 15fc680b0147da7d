{{- /*
Only an installation may run `init`: after the loss of all volumes, it would create an empty cluster
or group. `helm template` cannot distinguish an installation from an upgrade, so it omits the job.

The job is not a post-install hook, because `helm install --wait` runs those once the pods are
ready, and the pods are not ready until it has run. A rollback to revision 1 therefore creates it
again. It reads its first argument from a ConfigMap, in which only the installation stores the
addresses of the pods. Each later operation stores `--version`, with which the job does nothing.
*/}}
{{- $hasJob := and .Release.IsInstall .Values.init.enabled (include "jraft.isConnected" .) }}
{{- $targets := dict "pre-upgrade,pre-rollback" "--version" }}
{{- if $hasJob }}
{{- $_ := set $targets "pre-install" (include "jraft.addresses" (list . .Values.replicas)) }}
{{- end }}
{{- if include "jraft.isConnected" . }}
{{- range $hooks, $target := $targets }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $.Release.Name }}-init
  labels: { {{- include "jraft.labels" $ -}} }
  annotations: {helm.sh/hook: {{ quote $hooks }}}
data: {target: {{ quote $target }}}
{{- end }}
{{- end }}
{{- if $hasJob }}
{{- $volumes := omit (include "jraft.secretVolumes" . | fromYaml) "password" }}
---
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
        env:
        - name: TARGET
          valueFrom: {configMapKeyRef: {name: {{ .Release.Name }}-init, key: target}}
        {{- if include "jraft.isGroup" . }}
        # `init` fails if the group exists, as on the volumes of an earlier installation.
        command: [sh, -c, 'jraft-admin "$@" init || jraft-admin "$@" status', sh]
        args:
        - $(TARGET)
        {{- else }}
        command: [jraft-admin]
        args:
        - $(TARGET)
        - cluster
        - init
        - --if-absent # the volumes may remain from an earlier installation
        - --shards={{ .Values.init.shards }}
        - --replicas={{ .Values.init.replicasPerShard }}
        - --machines={{ .Values.replicas }}
        {{- end }}
        {{- include "jraft.tlsArgs" . | nindent 8 }}
        volumeMounts:
        {{- range $volume, $_ := $volumes }}
        - {name: {{ $volume }}, mountPath: /{{ $volume }}}
        {{- end }}
      volumes:
      {{- range $volume, $secret := $volumes }}
      - {name: {{ $volume }}, secret: {secretName: {{ quote $secret }}, defaultMode: 0440}}
      {{- end }}
{{- end }}
