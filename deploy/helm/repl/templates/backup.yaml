{{- define "repl.backupPod" -}}
{{ include "repl.pod" . }}
restartPolicy: Never
affinity:
  podAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      - topologyKey: kubernetes.io/hostname
        labelSelector:
          matchLabels: {statefulset.kubernetes.io/pod-name: {{ include "repl.name" . }}-0}
{{- end }}

{{- define "repl.backupContainer" -}}
image: {{ include "repl.image" . }}
{{ include "repl.containerSecurity" . }}
resources:
  requests: {cpu: 100m, memory: 128Mi}
  limits: {memory: 1Gi}
{{- end }}

{{- /* A pod that only mounts the claim, beside the first voter. */}}
{{- define "repl.bindingPod" -}}
{{ include "repl.backupPod" . }}
containers:
  - name: bind
    args: [--version]
    {{- include "repl.backupContainer" . | nindent 4 }}
    volumeMounts:
      - {name: backups, mountPath: /backups}
volumes:
  - name: backups
    persistentVolumeClaim: {claimName: {{ include "repl.name" . }}-backups}
{{- end }}

{{- if .Values.backup.enabled }}
{{- $name := include "repl.name" . }}
{{- $app := include "repl.app" . -}}
# It has no label `app`, so that deleting the voters' claims by that label spares it.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $name }}-backups
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
spec:
  {{- include "repl.claim" .Values.backup.storage | nindent 2 }}
{{- if .Values.voters }}
{{- $pod := include "repl.bindingPod" . }}
---
# Most storage classes bind a claim only when a pod uses it, and `--wait`, Flux and Argo CD wait for that.
# A Job can't be changed, so its name changes with its pod.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-bind-{{ sha256sum $pod | trunc 8 }}
  labels: {app: {{ $app }}}
spec:
  template:
    spec:
      {{- $pod | nindent 6 }}
{{- end }}
{{- range $file, $schedule := .Values.backup.schedules }}
{{- if $schedule }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}-backup-{{ $file }}
  labels: {app: {{ $app }}}
spec:
  schedule: {{ quote $schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # A job that can't be scheduled would otherwise block all later ones.
      activeDeadlineSeconds: 7200
      # The pod has no label `app`, so that the Services don't select it.
      template:
        spec:
          # Only a node's admin socket offers backups. It is a file on the node's volume, which pods on the same machine can share.
          {{- include "repl.backupPod" $ | nindent 10 }}
          containers:
            - name: backup
              args: [backup, save, --force, /backups/{{ $file }}.backup]
              {{- include "repl.backupContainer" $ | nindent 14 }}
              volumeMounts:
                - {name: data, mountPath: /var/lib/repl, readOnly: true}
                - {name: backups, mountPath: /backups}
          volumes:
            - name: data
              persistentVolumeClaim: {claimName: data-{{ $name }}-0, readOnly: true}
            - name: backups
              persistentVolumeClaim: {claimName: {{ $name }}-backups}
{{- end }}
{{- end }}
{{- end }}
