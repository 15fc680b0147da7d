{{- $labels := include "jraft.machineLabels" . }}
{{- $tlsStep := include "jraft.newTlsStep" . | int }}
{{- $scheme := eq $tlsStep 0 | ternary "HTTP" "HTTPS" }}
{{- $volumes := include "jraft.secretVolumes" . | fromYaml }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
spec:
  serviceName: {{ .Release.Name }}-machines
  replicas: {{ .Values.replicas }}
  podManagementPolicy: Parallel # the first pod cannot become ready on its own
  selector:
    matchLabels: {{ $labels }}
  template:
    metadata:
      labels: {{ $labels }}
    spec:
      {{- include "jraft.pod" . | nindent 6 }}
      # The preStop hook and the shutdown share this period.
      terminationGracePeriodSeconds: {{ add .Values.maxStopDelaySeconds (.Values.shutdownSeconds | default 45) }}
      containers:
      - name: machine
        {{- include "jraft.container" . | nindent 8 }}
        command: {{ toJson .Values.command }}
        args:
        - --data=/data/machine # the root of a volume may contain lost+found
        - --raft=$(POD).{{ include "jraft.domain" . }}:8081
        - --raft-listen=$(LISTEN_HOST):8081 # the name may still resolve to the previous pod
        - --status=$(LISTEN_HOST):9090
        # At most three, so that scaling does not change this template and restart the pods.
        - --seeds={{ include "jraft.addresses" (list . (min 3 .Values.replicas)) }}
        {{- if not (include "jraft.isGroup" .) }}
        - --zone=$(ZONE)
        {{- end }}
        - --log-level={{ .Values.logLevel }}
        {{- include "jraft.accessArgs" . | trim | nindent 8 }}
        env:
        - {name: LISTEN_HOST, value: {{ .Values.listenHost | default "[::]" | quote }}}
        - name: POD
          valueFrom: {fieldRef: {fieldPath: metadata.name}}
        - name: ZONE # empty, which means no zone, if the pod lacks the label
          valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
        # For jraft-admin, in the preStop hook and with `kubectl exec`.
        - {name: JRAFT_MACHINE, value: "$(POD).{{ include "jraft.domain" . }}:8081"}
        {{- if include "jraft.isGroup" . }}
        # Commands with --group need the address that identifies a member.
        - {name: JRAFT_PEERS, value: $(JRAFT_MACHINE)}
        {{- else }}
        - {name: JRAFT_PEERS, value: "127.0.0.1:8081"}
        {{- end }}
        {{- /* In the first step of enabling TLS, some pods do not accept it yet. */}}
        {{- if and (ge $tlsStep 2) $volumes.raft }}
        - {name: JRAFT_SECRET_FILE, value: /raft/secret}
        {{- else if ge $tlsStep 2 }}
        - {name: JRAFT_CERT, value: /tls/tls.crt}
        - {name: JRAFT_KEY, value: /tls/tls.key}
        - {name: JRAFT_CA, value: /tls/ca.crt}
        - {name: JRAFT_SERVER_NAME, value: {{ quote .Release.Name }}}
        {{- end }}
        ports:
        - {name: raft, containerPort: 8081}
        - {name: status, containerPort: 9090}
        {{- if and (ge (int .Values.replicas) 3) .Values.maxStopDelaySeconds }}
        # An update also deletes a pod while another one is down, and a ready pod may be lagging.
        lifecycle:
          preStop:
            exec:
              # With a name, a failed DNS lookup would end the wait.
              command: [jraft-admin, "127.0.0.1:8081", can-restart, --wait={{ .Values.maxStopDelaySeconds }}]
        {{- end }}
        # A new pod is not ready, and an update does not continue, until its replicas have caught up.
        startupProbe:
          httpGet: {path: /startupz, port: status, scheme: {{ $scheme }}}
          periodSeconds: 2
          failureThreshold: 43200 # one day, because a restart would only repeat a long repair
        livenessProbe:
          httpGet: {path: /livez, port: status, scheme: {{ $scheme }}}
          timeoutSeconds: 6
          failureThreshold: 6
        # From then on, it receives clients as long as it reaches any shard, or its group.
        readinessProbe:
          httpGet: {path: /readyz, port: status, scheme: {{ $scheme }}}
          periodSeconds: 2
        resources: {{ toJson .Values.resources }}
        volumeMounts:
        - {name: data, mountPath: /data}
        - {name: tmp, mountPath: /tmp} # for the application; the root is read-only
        {{- range $volume, $_ := $volumes }}
        - {name: {{ $volume }}, mountPath: /{{ $volume }}}
        {{- end }}
      volumes:
      - {name: tmp, emptyDir: {}}
      {{- range $volume, $secret := $volumes }}
      - {name: {{ $volume }}, secret: {secretName: {{ quote $secret }}, defaultMode: 0440}}
      {{- end }}
      # Both rules are preferences, so that all pods can run on one node. Hosts use anti-affinity,
      # because the scheduler ignores all spread constraints for a node without a zone.
      topologySpreadConstraints:
      - topologyKey: topology.kubernetes.io/zone
        maxSkew: 1
        whenUnsatisfiable: ScheduleAnyway
        labelSelector:
          matchLabels: {{ $labels }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - weight: 100
            podAffinityTerm:
              topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{ $labels }}
  volumeClaimTemplates:
  - metadata: {name: data}
    spec:
      accessModes: [ReadWriteOnce]
      resources: {requests: {storage: {{ .Values.storage.size }}}}
      {{- with .Values.storage.className }}
      storageClassName: {{ quote . }}
      {{- end }}
