{{- define "repl.image" }}{{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | toYaml }}{{ end }}

{{- define "repl.scheme" }}{{ get (.Values.settings | default dict) "tls-cert" | empty | ternary "http" "https" }}{{ end }}

{{- define "repl.maxEphemeral" }}{{ .Values.ephemeral.maxReplicas | default (sub 30 .Values.voters) }}{{ end }}

{{- /* The fields that all pods share. With repl.containerSecurity, they pass the Pod Security Standard `restricted`. */}}
{{- define "repl.pod" -}}
# Prevents Kubernetes from setting REPL_PORT and similar variables for its services.
enableServiceLinks: false
automountServiceAccountToken: false
securityContext:
  runAsNonRoot: true
  seccompProfile: {type: RuntimeDefault}
  {{- if not (.Capabilities.APIVersions.Has "security.openshift.io/v1") }}
  # On OpenShift, remove these four fields, which it assigns itself.
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  seLinuxOptions: {level: {{ include "repl.seLinuxLevel" . | quote }}}
  {{- end }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- with .Values.scheduling.tolerations }}
tolerations: {{ toJson . }}
{{- end }}
{{- end }}

{{- /*
Under SELinux, as in EKS Auto Mode, a backup's pod can share a voter's volume only if both have the same level.
Each installation gets its own, with three of the 1,024 categories. The levels that a container runtime assigns have two.
*/}}
{{- define "repl.seLinuxLevel" }}
  {{- $first := mod (printf "%s/%s" .Release.Namespace (include "repl.name" .) | adler32sum) 1022 }}
  {{- printf "s0:c%d,c%d,c%d" $first (add $first 1) (add $first 2) }}
{{- end }}

{{- define "repl.containerSecurity" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{- /* The fields that the pods of voters and of ephemeral nodes share. */}}
{{- define "repl.nodePod" -}}
{{ include "repl.pod" . }}
{{- $drainSeconds := max (include "repl.seconds" (list . "drain-window" "10s")) (include "repl.seconds" (list . "drain-window-max" "25s")) }}
# The sum of preStop, --drain-window-max ({{ $drainSeconds }}s) and the rest of the shutdown.
terminationGracePeriodSeconds: {{ add $drainSeconds 50 }}
{{- range $field := list "nodeSelector" "affinity" "priorityClassName" }}
{{- with get $.Values.scheduling $field }}
{{ $field }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}

{{- /* The fields that the containers of voters and of ephemeral nodes share. */}}
{{- define "repl.nodeContainer" -}}
image: {{ include "repl.image" . }}
ports:
  - {name: clients, containerPort: 7375}
  - {name: peers, containerPort: 7376}
  - {name: metrics, containerPort: 7377}
# A node that waits for others, or converts its data, is alive, but not ready.
livenessProbe:
  httpGet: {path: /livez, port: metrics}
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 6
readinessProbe:
  httpGet: {path: /readyz, port: metrics}
  periodSeconds: 2
  timeoutSeconds: 2
lifecycle:
  # Lets load balancers stop sending requests first.
  preStop: {sleep: {seconds: 5}}
# Makes `kubectl describe` show why a node has exited.
terminationMessagePolicy: FallbackToLogsOnError
{{ include "repl.containerSecurity" . }}
volumeMounts:
  - {name: data, mountPath: /var/lib/repl}
  - {name: secrets, mountPath: /etc/repl, readOnly: true}
{{- end }}

{{- define "repl.secretVolume" -}}
- name: secrets
  secret: {secretName: {{ .Values.existingSecret | default (include "repl.name" .) | toYaml }}, defaultMode: 0440}
{{- end }}

{{- /* The spec of a claim, from a value with `size` and `className`. */}}
{{- define "repl.claim" -}}
accessModes: [ReadWriteOnce]
{{- with .className }}
storageClassName: {{ quote . }}
{{- end }}
resources:
  requests: {storage: {{ .size }}}
{{- end }}
