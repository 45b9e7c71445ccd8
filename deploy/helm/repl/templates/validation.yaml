{{- /* Rejects the values that can't work, beyond what values.schema.json can express. It renders nothing. */ -}}
{{- $name := include "repl.name" . }}

{{- /* Another name would abandon the volumes. The annotation `chart` tells several dependencies apart. */}}
{{- $chart := dir .Template.BasePath }}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
  {{- $isOfRelease := eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" .) $.Release.Name }}
  {{- $isOfChart := eq (dig "metadata" "annotations" "chart" $chart .) $chart }}
  {{- $isBroker := eq (first .spec.template.spec.containers).name "repl" }}
  {{- if and $isOfRelease $isOfChart $isBroker (ne .metadata.name $name) }}
    {{- fail (printf "name: the broker of this release is named %s, and would get empty volumes as %s" .metadata.name $name) }}
  {{- end }}
{{- end }}

{{- $types := .Files.Get "settings.txt" | fromYaml }}
{{- $reserved := list "listen" "peer-listen" "metrics-listen" "advertise-peer" "data-dir" "admin-socket" "cluster-secret-file" "bootstrap" "bootstrap-expect" "join" "learner" "ephemeral" }}
{{- range $setting, $value := .Values.settings }}
  {{- if has $setting $reserved }}
    {{- fail (printf "settings.%s: the chart's ports, volumes and cluster depend on this setting, so it can't be changed" $setting) }}
  {{- else if hasKey $types (printf "%s-file" $setting) }}
    {{- fail (printf "settings.%s: put the value into the Secret, and set %s-file to /etc/repl/KEY" $setting $setting) }}
  {{- else if not (hasKey $types $setting) }}
    {{- fail (printf "settings.%s: a node has no such setting; use the name of a flag without its dashes, such as max-total-bytes" $setting) }}
  {{- else if not (kindIs "invalid" $value) }}
    {{- include "repl.checkSetting" (list $setting (get $types $setting) $value) }}
  {{- end }}
{{- end }}

{{- $access := pick (.Values.settings | default dict) "token-secret-file" "token-key-file" "token-jwks-url" "auth-url" "anonymous-subscribe" "anonymous-publish" "mercure-publisher-key-file" "mercure-publisher-jwks-url" "insecure" }}
{{- if not (values $access | compact) }}
  {{- fail "settings: a node needs a way to authenticate clients, such as token-secret-file or token-jwks-url, or else `insecure: true`" }}
{{- end }}

{{- if .Values.ephemeral.enabled }}
  {{- $most := include "repl.maxEphemeral" . | int }}
  {{- if gt (add $most .Values.voters) 30 }}
    {{- fail "ephemeral.maxReplicas: a cluster has at most 30 nodes, including the voters" }}
  {{- else if gt (int .Values.ephemeral.minReplicas) $most }}
    {{- fail (printf "ephemeral.minReplicas: it can't exceed the maximum of %d" $most) }}
  {{- else if not (dig "resources" "requests" "cpu" "" .Values.ephemeral) }}
    {{- fail "ephemeral.resources.requests.cpu: the autoscaler needs it to compute the CPU usage" }}
  {{- end }}
{{- end }}

{{- if .Values.backup.enabled }}
  {{- if not (.Values.backup.schedules | default dict | values | compact) }}
    {{- fail "backup.schedules: backups need at least one schedule" }}
  {{- end }}
  {{- range $file, $_ := .Values.backup.schedules }}
    {{- if gt (printf "%s-backup-%s" $name $file | len) 52 }}
      {{- fail (printf "backup.schedules.%s: the CronJob's name %s-backup-%s has more than 52 characters" $file $name $file) }}
    {{- end }}
  {{- end }}
{{- end }}

{{- if and .Values.ingress.enabled (not .Values.ingress.host) }}
  {{- fail "ingress.host: an Ingress needs the host name at which clients reach the broker" }}
{{- end }}
