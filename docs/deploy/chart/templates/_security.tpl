{{/*
`helm upgrade --reuse-values` keeps the defaults of the previous chart. Each value that version
0.1.0 lacks therefore has its default in the templates too.
*/}}

{{/* Is empty unless `lookup` works. It returns nothing for `helm template`, and a list otherwise. */}}
{{- define "jraft.isConnected" -}}
{{ if lookup "v1" "Service" .Release.Namespace "" }}true{{ end }}
{{- end }}

{{/* The name of the Secret with the Raft secret, if the release uses one. */}}
{{- define "jraft.raftSecret" -}}
{{- if not (or .Values.insecure .Values.tlsSecret) }}
{{- .Values.raftSecret | default (print .Release.Name "-raft") }}
{{- end }}
{{- end }}

{{/* The name of the Secret with the password of jraft-kv, if the release uses one. */}}
{{- define "jraft.passwordSecret" -}}
{{- if .Values.passwordSecret }}
{{- .Values.passwordSecret }}
{{- else if and (not .Values.insecure) (regexMatch "(^|[ /])jraft-kv( |$)" (join " " .Values.command)) }}
{{- .Release.Name }}-password
{{- end }}
{{- end }}

{{/* How a pod or the job proves its identity. All share one name, so scaling needs no certificate. */}}
{{- define "jraft.tlsArgs" -}}
{{- if .Values.tlsSecret -}}
- --cert=/tls/tls.crt
- --key=/tls/tls.key
- --ca=/tls/ca.crt
- --server-name={{ .Release.Name }}
- --member={{ .Release.Name }}
{{- else if not .Values.insecure -}}
- --secret=/raft/secret
{{- end }}
{{- end }}

{{- define "jraft.accessArgs" -}}
{{- include "jraft.tlsArgs" . }}
{{- if include "jraft.raftSecret" . }}
{{- $service := print .Release.Name "." .Release.Namespace }}
- --host-name={{ .Release.Name }},{{ $service }},{{ $service }}.svc,{{ $service }}.svc.cluster.local
{{- end }}
{{- if .Values.insecure }}
- --insecure
{{- end }}
{{- if has .Values.plaintext (list "connect" "accept") }}
- --accept-plain
{{- end }}
{{- if eq (toString .Values.plaintext) "connect" }}
- --connect-plain
{{- end }}
{{- if include "jraft.passwordSecret" . }}
- --password-file=/password/password
{{- end }}
{{- end }}

{{/* Maps the name of each volume with a Secret, which is also its directory, to that Secret. */}}
{{- define "jraft.secretVolumes" -}}
{{- with .Values.tlsSecret }}
tls: {{ quote . }}
{{- end }}
{{- with include "jraft.raftSecret" . }}
raft: {{ quote . }}
{{- end }}
{{- with include "jraft.passwordSecret" . }}
password: {{ quote . }}
{{- end }}
{{- end }}

{{/*
Takes the words of a command line. Returns its step from plaintext (0) to TLS only (3). Two
processes can communicate if their steps differ by at most one.
*/}}
{{- define "jraft.tlsStep" -}}
{{- if not (regexMatch " --(secret|cert)[= ]" (join " " .)) }}0
{{- else if has "--connect-plain" . }}1
{{- else if has "--accept-plain" . }}2
{{- else }}3
{{- end }}
{{- end }}

{{/* The step of the pods that this revision creates. */}}
{{- define "jraft.newTlsStep" -}}
{{ include "jraft.tlsStep" (concat .Values.command (include "jraft.accessArgs" . | fromYamlArray)) }}
{{- end }}

{{/*
Takes the context, a name and the spec of an existing pod. Fails if the pods of this revision could
not communicate with it, or would refuse its clients.
*/}}
{{- define "jraft.checkPod" -}}
{{- $root := index . 0 }}
{{- $name := index . 1 }}
{{- $spec := index . 2 }}
{{- $container := first $spec.containers }}
{{- $old := include "jraft.tlsStep" (concat $container.command $container.args) | int }}
{{- $new := include "jraft.newTlsStep" $root | int }}
{{- if or (gt (sub $old $new) 1) (gt (sub $new $old) 1) }}
{{- $steps := list "insecure=true" "plaintext=connect" "plaintext=accept" "plaintext=reject" }}
{{- fail (printf "%s runs with %s, and could not communicate with pods that have %s. Keep its setting, or upgrade through these steps, and wait for each rollout: %s" $name (index $steps $old) (index $steps $new) (join ", " $steps)) }}
{{- end }}
{{- $wanted := include "jraft.secretVolumes" $root | fromYaml }}
{{- range $volume := $spec.volumes }}
{{- $current := dig "secret" "secretName" "" $volume }}
{{- $next := get $wanted $volume.name }}
{{- if and $current (not $next) (ne $volume.name "password") (ge (add $old $new) 3) }}
{{- fail (printf "%s uses the Secret %s, and could not communicate with pods that do not. Keep raftSecret and tlsSecret as they were" $name $current) }}
{{- end }}
{{- if and $current (not $next) (eq $volume.name "password") }}
{{- fail (printf "%s requires the password in the Secret %s, and the new pods would require none. Set passwordSecret=%s" $name $current $current) }}
{{- end }}
{{- /* Certificates may differ, as long as each side trusts the CA of the other. */}}
{{- if and $current $next (ne $volume.name "tls") }}
{{- $currentData := (lookup "v1" "Secret" $root.Release.Namespace $current).data }}
{{- $nextData := (lookup "v1" "Secret" $root.Release.Namespace $next).data }}
{{- if and $currentData (ne (toJson $currentData) (toJson $nextData)) }}
{{- fail (printf "%s uses the Secret %s, and %s is missing or differs from it. Set %sSecret=%s" $name $current $next $volume.name $current) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* Fails if the values contradict each other, or if their rollout would split the release. */}}
{{- define "jraft.checkSecurity" -}}
{{- if and .Values.raftSecret .Values.tlsSecret }}
{{- fail "set either raftSecret or tlsSecret" }}
{{- end }}
{{- $isMigrating := has .Values.plaintext (list "connect" "accept") }}
{{- if and .Values.insecure (or .Values.raftSecret .Values.tlsSecret $isMigrating) }}
{{- fail "raftSecret, tlsSecret and plaintext enable TLS, so they need insecure=false" }}
{{- end }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
{{- /* After an unfinished rollout, the pods differ from the template and from each other. */}}
{{- range (lookup "v1" "Pod" $.Release.Namespace "").items }}
{{- if regexMatch (printf "^%s-[0-9]+$" $.Release.Name) (dig "metadata" "labels" "statefulset.kubernetes.io/pod-name" "" .) }}
{{- include "jraft.checkPod" (list $ (print "the pod " .metadata.name) .spec) }}
{{- end }}
{{- end }}
{{- if .spec.replicas }}
{{- include "jraft.checkPod" (list $ "the StatefulSet" .spec.template.spec) }}
{{- end }}
{{- end }}
{{- end }}
