{{- $archive := .Values.archive | default dict }}
{{- if $archive.url }}
{{- $labels := printf "{%s, app.kubernetes.io/component: archiver}" (include "jraft.labels" .) }}
{{- $volumes := omit (include "jraft.secretVolumes" . | fromYaml) "password" }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}-archiver
spec:
  replicas: 1 # during an update, two overlap without harm
  selector:
    matchLabels: {{ $labels }}
  template:
    metadata:
      labels: {{ $labels }}
    spec:
      {{- include "jraft.pod" . | nindent 6 }}
      {{- with $archive.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      containers:
      - name: archiver
        {{- include "jraft.container" . | nindent 8 }}
        resources:
          requests: {cpu: 50m, memory: 64Mi}
        command: [jraft-admin]
        args:
        - {{ include "jraft.addresses" (list . (min 3 .Values.replicas)) }}
        - archive
        - run
        - {{ quote $archive.url }}
        - {{ print "--keep=" ($archive.keep | default "14d") | quote }}
        {{- /* In the first step of enabling TLS, some pods do not accept it yet. */}}
        {{- if ge (include "jraft.newTlsStep" . | int) 2 }}
        {{- include "jraft.tlsArgs" . | nindent 8 }}
        {{- end }}
        env: [{name: TMPDIR, value: /tmp/}]
        {{- with $archive.envSecret }}
        envFrom: [{secretRef: {name: {{ quote . }}}}]
        {{- end }}
        volumeMounts:
        - {name: tmp, mountPath: /tmp} # each base passes through it
        {{- range $volume, $_ := $volumes }}
        - {name: {{ $volume }}, mountPath: /{{ $volume }}}
        {{- end }}
      volumes:
      - {name: tmp, emptyDir: {}}
      {{- range $volume, $secret := $volumes }}
      - {name: {{ $volume }}, secret: {secretName: {{ quote $secret }}, defaultMode: 0440}}
      {{- end }}
{{- end }}
