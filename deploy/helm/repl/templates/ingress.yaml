{{- if .Values.ingress.enabled }}
{{- $app := include "repl.app" . }}
{{- with .Values.ingress -}}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ $app }}
  labels: {app: {{ $app }}}
  {{- /* By default, AWS's load balancer needs a NodePort. Other controllers ignore this annotation. */}}
  annotations: {{ merge dict (.annotations | default dict) (dict "alb.ingress.kubernetes.io/target-type" "ip") | toJson }}
spec:
  {{- with .className }}
  ingressClassName: {{ quote . }}
  {{- end }}
  {{- if .tlsSecret }}
  tls:
    - hosts: [{{ quote .host }}]
      secretName: {{ quote .tlsSecret }}
  {{- end }}
  rules:
    - host: {{ quote .host }}
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service: {name: {{ $app }}, port: {name: clients}}
{{- end }}
{{- end }}
