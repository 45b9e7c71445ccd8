{{- if .Values.networkPolicy.enabled }}
{{- $app := include "repl.app" . -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $app }}
  labels: {app: {{ $app }}}
spec:
  podSelector:
    matchLabels: {app: {{ $app }}}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 7375}, {port: 7376}]
      from:
        - podSelector:
            matchLabels: {app: {{ $app }}}
    # An empty `from` admits everybody.
    - ports: [{port: 7375}]
      from: {{ .Values.networkPolicy.clients | default list | toJson }}
    {{- with .Values.networkPolicy.metrics }}
    - ports: [{port: 7377}]
      from: {{ toJson . }}
    {{- end }}
{{- end }}
