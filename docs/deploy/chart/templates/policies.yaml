apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
spec:
  maxUnavailable: 1 # any two pods may hold the quorum of a shard
  selector:
    matchLabels: {{ include "jraft.machineLabels" . }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .Release.Name }}
spec:
  podSelector:
    matchLabels: {{ include "jraft.machineLabels" . }}
  ingress:
  - from:
    - podSelector:
        matchLabels: { {{- include "jraft.labels" . -}} }
  {{- /* An empty list omits its rule, because an empty `from` would allow every source. */}}
  {{- with .Values.networkPolicy.clients }}
  - from: {{ toJson . }}
    ports: [{port: {{ $.Values.clientPort }}}]
  {{- end }}
  {{- with .Values.networkPolicy.monitoring }}
  - from: {{ toJson . }}
    ports: [{port: 9090}]
  {{- end }}
{{- end }}
