{{- /*
These Secrets are hooks, and are rendered only if they do not exist. They are thus no part of a
revision: no upgrade, rollback or uninstall changes or deletes them, or reverts a rotation.
*/}}
{{- include "jraft.checkSecurity" . }}
{{- $volumes := include "jraft.secretVolumes" . | fromYaml }}
{{- range $volume := list "raft" "password" }}
{{- $name := get $volumes $volume }}
{{- $isGenerated := and $name (not (get $.Values (print $volume "Secret"))) }}
{{- if and $isGenerated (not (lookup "v1" "Secret" $.Release.Namespace $name)) }}
{{- if not (include "jraft.isConnected" $) }}
{{- fail (printf "without access to Kubernetes, as in `helm template` or Argo CD, each rendering would generate another secret. Create a Secret as docs/deploy/README.md shows, and set %sSecret. A release that runs without TLS needs the steps of its section \"Enabling TLS\"" $volume) }}
{{- end }}
{{- $current := lookup "apps/v1" "StatefulSet" $.Release.Namespace $.Release.Name }}
{{- range dig "spec" "template" "spec" "volumes" list $current }}
{{- if eq .name $volume }}
{{- fail (printf "the release uses the Secret %s, and a new one would lock out its peers or clients. Create it again if it is missing, or else set %sSecret=%[1]s" .secret.secretName $volume) }}
{{- end }}
{{- end }}
{{- $random := randBytes 32 | sha256sum }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: { {{- include "jraft.labels" $ -}} }
  annotations: {helm.sh/hook: "pre-install,pre-upgrade"}
data:
  {{- if eq $volume "raft" }}
  {{- /* The format is described in jraft-rpc/src/io/tls/secret.rs. */}}
  {{- $body := printf "jraft1.%s.%s" (now | unixEpoch) $random }}
  secret: {{ printf "%s.%s\n" $body (sha256sum $body | trunc 8) | b64enc }}
  {{- else }}
  password: {{ b64enc $random }}
  {{- end }}
{{- end }}
{{- end }}
