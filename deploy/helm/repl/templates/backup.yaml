{{- if .Values.backup.enabled }}
{{- $name := .Release.Name }}
{{- $app := include "repl.app" . -}}
# It has no label `app`, so that deleting the voters' claims by that label spares it.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $name }}-backups
  annotations: {helm.sh/resource-policy: keep}
spec:
  {{- include "repl.claim" .Values.backup.storage | nindent 2 }}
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
          {{- include "repl.pod" $ | nindent 10 }}
          restartPolicy: Never
          # Only a node's admin socket offers backups. It is a file on the node's volume, which pods on the same machine can share.
          affinity:
            podAffinity:
              requiredDuringSchedulingIgnoredDuringExecution:
                - topologyKey: kubernetes.io/hostname
                  labelSelector:
                    matchLabels: {statefulset.kubernetes.io/pod-name: {{ $name }}-0}
          containers:
            - name: backup
              image: {{ include "repl.image" $ }}
              args: [backup, save, --force, /backups/{{ $file }}.backup]
              {{- include "repl.containerSecurity" $ | nindent 14 }}
              resources:
                requests: {cpu: 100m, memory: 128Mi}
                limits: {memory: 1Gi}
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
