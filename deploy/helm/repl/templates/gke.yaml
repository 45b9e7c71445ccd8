{{- /* The annotations of the Service, if GKE's load balancer may serve the Ingress. Without `neg`, it can need a NodePort. */}}
{{- define "repl.gkeAnnotations" }}
{{- if and .Values.ingress.enabled (.Capabilities.APIVersions.Has "cloud.google.com/v1/BackendConfig") }}
cloud.google.com/backend-config: {{ dict "default" (include "repl.name" .) | toJson | quote }}
cloud.google.com/neg: {{ dict "ingress" true | toJson | quote }}
{{- end }}
{{- end }}

{{- if include "repl.gkeAnnotations" . }}
{{- $app := include "repl.app" . -}}
apiVersion: cloud.google.com/v1
kind: BackendConfig
metadata:
  name: {{ $app }}
  labels: {app: {{ $app }}}
spec:
  # The load balancer ends every response after this time, even a busy stream. Its default is 30 s.
  timeoutSec: 86400
  healthCheck: {requestPath: /readyz}
{{- end }}
