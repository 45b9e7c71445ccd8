{{- /*
Stops a `helm rollback` to fewer voters, whose missing pods the cluster would still count towards its majority.

A rollback renders no template, but first creates the hooks of the earlier revision. Such a hook fails if the current revision
has an immutable object of the same name, and Helm's error shows that name.
*/}}
{{- $voters := int .Values.voters }}
{{- range $count := list 1 3 }}
{{- if le $count $voters }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "repl.name" $ }}-no-rollback-to-{{ $count }}-voters
  labels: {app: {{ include "repl.app" $ }}}
  {{- if eq $count $voters }}
  annotations: {helm.sh/hook: pre-rollback, helm.sh/hook-delete-policy: hook-succeeded}
data: {reason: ""}
  {{- else }}
immutable: true
data: {reason: "The cluster has more voters. Remove them first, and then lower `voters` in an upgrade."}
  {{- end }}
{{- end }}
{{- end }}
