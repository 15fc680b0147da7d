{{/* The labels of all pods of the release, for use in a flow mapping. */}}
{{- define "jraft.labels" -}}
app.kubernetes.io/name: jraft, app.kubernetes.io/instance: {{ quote .Release.Name }}
{{- end }}

{{/* Excludes the pod of the job, which must not receive clients or count as a machine. */}}
{{- define "jraft.machineLabels" -}}
{ {{- include "jraft.labels" . }}, app.kubernetes.io/component: machine}
{{- end }}

{{/* Includes the namespace, because clients in other namespaces are redirected to these names. */}}
{{- define "jraft.domain" -}}
{{ .Release.Name }}-machines.{{ .Release.Namespace }}.svc
{{- end }}

{{/* Takes the context and a number N. Returns the Raft addresses of the first N pods. */}}
{{- define "jraft.addresses" -}}
{{- $root := first . }}
{{- range $i := until (int (last .)) }}
{{- if $i }},{{ end }}{{ $root.Release.Name }}-{{ $i }}.{{ include "jraft.domain" $root }}:8081
{{- end }}
{{- end }}

{{- define "jraft.isGroup" -}}
{{ if eq (toString .Values.kind) "group" }}true{{ end }}
{{- end }}

{{/* The security contexts here and below satisfy the "restricted" Pod Security level. */}}
{{- define "jraft.pod" -}}
automountServiceAccountToken: false
imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- end }}

{{- define "jraft.container" -}}
image: {{ quote .Values.image }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}
