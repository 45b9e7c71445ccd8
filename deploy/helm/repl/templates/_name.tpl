{{- /*
The name from which those of all objects, and so of the volumes, are derived.

A dependency gets no default. The release's name belongs to the parent chart, but any other would give an existing installation
empty volumes, and under Argo CD a template can't look up whether there is one.
*/}}
{{- define "repl.name" }}
  {{- $release := .Release.Name }}
  {{- $isDependency := contains "/charts/" .Template.BasePath }}
  {{- if and $isDependency (not .Values.name) }}
    {{- fail (printf "%s.name: a dependency needs a name for its objects and volumes. In a new installation, set it to %s-%s. If the broker already runs in this release, set it to %s, which keeps its data" .Chart.Name $release (kebabcase .Chart.Name) $release) }}
  {{- end }}
  {{- $name := tpl (.Values.name | default $release) . }}
  {{- if not (regexMatch "^[a-z]([a-z0-9-]{0,50}[a-z0-9])?$" $name) }}
    {{- fail (printf "name: %q must suit a Service and a StatefulSet: begin it with a letter, and use at most 52 lower-case letters, digits and hyphens. The default is the release's name" $name) }}
  {{- end }}
  {{- $name }}
{{- end }}

{{- /* The value of the label `app`, quoted if YAML would not read it as a string. */}}
{{- define "repl.app" }}{{ include "repl.name" . | toYaml }}{{ end }}
