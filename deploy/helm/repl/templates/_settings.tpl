{{- /* The variables that voters and ephemeral nodes share. Each of them sets REPL_ADVERTISE itself. */}}
{{- define "repl.settings" -}}
- {name: REPL_CLUSTER_SECRET_FILE, value: /etc/repl/cluster-secret}
# Every pod can reach it, unless a NetworkPolicy says otherwise.
- {name: REPL_METRICS_LISTEN, value: "0.0.0.0:7377"}
{{- range $name, $value := omit (.Values.settings | default dict) "advertise" }}
{{- if not (kindIs "invalid" $value) }}
{{- if eq $name "trusted-proxy" }}
# Whoever connects from one of these networks can claim any address in X-Forwarded-For, so narrow them to the pods
# of your ingress. Remove this if clients come through a Service of type LoadBalancer or NodePort.
{{- else if eq $name "max-total-bytes" }}
# Keep this at about 40 % of a voter's volume, and check that the messages fit the memory limit: docs/sizing.md.
{{- end }}
- {name: REPL_{{ $name | upper | replace "-" "_" }}, value: {{ include "repl.settingText" (list $name $value) | quote }}}
{{- end }}
{{- end }}
{{- end }}

{{- /* The text of a variable, from a setting's name and value. JSON keeps a large number from getting an exponent. */}}
{{- define "repl.settingText" }}
  {{- $name := first . }}
  {{- $value := last . }}
  {{- $takesJsonArray := has $name (list "token-audience" "token-issuer") }}
  {{- if kindIs "string" $value }}
    {{- $value }}
  {{- else if and (kindIs "slice" $value) (not $takesJsonArray) }}
    {{- join "," $value }}
  {{- else }}
    {{- toRawJson $value }}
  {{- end }}
{{- end }}
