{{- /* The variables that voters and ephemeral nodes share. Each of them sets REPL_ADVERTISE itself. */}}
{{- define "repl.settings" -}}
- {name: REPL_CLUSTER_SECRET_FILE, value: /etc/repl/cluster-secret}
# Every pod can reach it, unless a NetworkPolicy says otherwise.
- {name: REPL_METRICS_LISTEN, value: "[::]:7377"}
{{- range $name, $value := omit (.Values.settings | default dict) "advertise" }}
{{- if not (kindIs "invalid" $value) }}
{{- if eq $name "trusted-proxy" }}
# Whoever connects from one of these networks can claim any address in X-Forwarded-For, so narrow them to the pods
# of your ingress. Remove this if clients come through a Service of type LoadBalancer or NodePort.
{{- else if eq $name "max-total-bytes" }}
# Keep this at about 40 % of a voter's volume, and check that the messages fit the memory limit: docs/sizing.md.
{{- end }}
{{- /* Kubernetes would expand $(NAME), and reads $$ as $. */}}
- {name: REPL_{{ $name | upper | replace "-" "_" }}, value: {{ include "repl.settingText" (list $name $value) | replace "$" "$$" | quote }}}
{{- end }}
{{- end }}
{{- end }}

{{- /* The text of a variable, from a setting's name and value. JSON keeps a large number from getting an exponent. */}}
{{- define "repl.settingText" }}
  {{- $name := first . }}
  {{- $value := last . }}
  {{- if kindIs "string" $value }}
    {{- $value }}
  {{- else if and (kindIs "slice" $value) (not (include "repl.takesJsonArray" $name)) }}
    {{- join "," $value }}
  {{- else }}
    {{- toRawJson $value }}
  {{- end }}
{{- end }}

{{- define "repl.takesJsonArray" }}{{ if has . (list "token-audience" "token-issuer") }}true{{ end }}{{ end }}

{{- /*
Fails unless a setting's value is what its author typed. Takes the name, the type in settings.txt, and the value.
YAML has already turned `no` into false and `1.10` into 1.1, and rounded long numbers, so text must arrive as a string.
*/}}
{{- define "repl.checkSetting" }}
  {{- $name := index . 0 }}
  {{- $type := index . 1 }}
  {{- $value := index . 2 }}
  {{- if kindIs "slice" $value }}
    {{- if not (or (hasSuffix "..." $type) (include "repl.takesJsonArray" $name)) }}
      {{- fail (printf "settings.%s: it takes one value, not a list" $name) }}
    {{- end }}
    {{- range $value }}
      {{- if not (kindIs "string" .) }}
        {{- fail (printf "settings.%s: put each item in quotes, since YAML reads one as %s" $name (toRawJson .)) }}
      {{- end }}
    {{- end }}
  {{- else if and (eq $name "policies") (kindIs "map" $value) }}
    {{- if or (hasKey $value "true") (hasKey $value "false") }}
      {{- fail "settings.policies: put each pattern in quotes, since YAML reads one as true or false" }}
    {{- end }}
    {{- range $pattern, $policy := $value }}
      {{- if kindIs "map" $policy }}
        {{- range $field, $limit := $policy }}
          {{- include "repl.checkNumber" (list (printf "policies.%s.%s" $pattern $field) $limit) }}
        {{- end }}
      {{- end }}
    {{- end }}
  {{- else if and (has $type (list "COUNT" "NUMBER" "SIZE")) (has (kindOf $value) (list "float64" "int64")) }}
    {{- include "repl.checkNumber" (list $name $value) }}
  {{- else if not (or (kindIs "string" $value) (and (eq $type "SWITCH") (has (toRawJson $value) (list "true" "false" "1" "0")))) }}
    {{- $advice := get (dict "TIME" "give it a unit, as in 90s" "SWITCH" "use true or false") $type | default "put the value in quotes" }}
    {{- fail (printf "settings.%s: %s, since YAML reads it as %s" $name $advice (toRawJson $value)) }}
  {{- end }}
{{- end }}

{{- /* Helm reads numbers as 64-bit floats, which are exact only below 2^53. Takes a name and a value. */}}
{{- define "repl.checkNumber" }}
  {{- if and (kindIs "float64" (last .)) (ge (last .) 9007199254740992.0) }}
    {{- fail (printf "settings.%s: put the number in quotes, since Helm rounds one that is so large" (first .)) }}
  {{- end }}
{{- end }}

{{- /* A setting's duration in seconds, rounded up. Takes the chart's context, the setting's name and its default. */}}
{{- define "repl.seconds" }}
  {{- $name := index . 1 }}
  {{- $text := get ((first .).Values.settings | default dict) $name | default (last .) | toString | nospace }}
  {{- $unitMs := dict "ms" 1 "s" 1000 "m" 60000 "h" 3600000 "d" 86400000 }}
  {{- $part := "([0-9]+)(ms|s|m|h|d)(?:ec|econd|in|inute|r|our|ay)?s?" }}
  {{- if not (regexMatch (printf "^(%s)+$" $part) $text) }}
    {{- fail (printf "settings.%s: %s is not a duration with its unit, such as 90s or 1m30s" $name $text) }}
  {{- end }}
  {{- $totalMs := 0 }}
  {{- range regexFindAll $part $text -1 }}
    {{- $totalMs = mul (regexReplaceAll $part . "${1}" | atoi) (regexReplaceAll $part . "${2}" | get $unitMs) | add $totalMs }}
  {{- end }}
  {{- div (add $totalMs 999) 1000 }}
{{- end }}
