apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-machines
spec:
  clusterIP: None # gives each pod a DNS name, which outlasts its IP address
  publishNotReadyAddresses: true # machines must resolve each other to become ready
  selector: {{ include "jraft.machineLabels" . }}
  ports: [{name: raft, port: 8081}]
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
spec:
  selector: {{ include "jraft.machineLabels" . }}
  ports: [{name: client, port: {{ .Values.clientPort }}}]
