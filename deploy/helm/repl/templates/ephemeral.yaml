{{- if .Values.ephemeral.enabled }}
{{- $name := include "repl.name" . }}
{{- $app := include "repl.app" . -}}
# Give these pods the image and the settings of the voters. They store all messages too, but keep nothing when they go.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-ephemeral
  labels: {app: {{ $app }}}
spec:
  # The autoscaler sets the replicas. An update adds none, so the cluster stays within thirty nodes.
  strategy:
    rollingUpdate: {maxSurge: 0, maxUnavailable: 1}
  selector:
    matchLabels: {app: {{ $app }}, ephemeral: "true"}
  template:
    metadata:
      labels: {app: {{ $app }}, ephemeral: "true"}
      # Without this, the emptyDir volume keeps Cluster Autoscaler from removing the pod's machine.
      annotations: {cluster-autoscaler.kubernetes.io/safe-to-evict: "true"}
    spec:
      {{- include "repl.nodePod" . | nindent 6 }}
      # The voters count too, so that a failed machine takes as few streams with it as possible.
      topologySpreadConstraints:
        {{- range .Values.scheduling.spreadOver }}
        - maxSkew: 1
          topologyKey: {{ toYaml . }}
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: {{ $app }}}
        {{- end }}
      containers:
        - name: repl
          {{- include "repl.nodeContainer" . | nindent 10 }}
          env:
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - {name: REPL_EPHEMERAL, value: "true"}
            - {name: REPL_JOIN, value: {{ $name }}-peers}
            # The node adds its ports, and the brackets of an IPv6 address.
            - {name: REPL_ADVERTISE_PEER, value: $(POD_IP)}
            - {name: REPL_ADVERTISE, value: {{ (.Values.settings).advertise | default "$(POD_IP)" | quote }}}
            {{- include "repl.settings" . | nindent 12 }}
          resources: {{- toYaml .Values.ephemeral.resources | nindent 12 }}
      volumes:
        {{- include "repl.secretVolume" . | nindent 8 }}
        - name: data
          emptyDir: {}
---
# It sees only the ephemeral pods. They draw their share of the streams, so their load stands for that of all nodes.
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: {{ $name }}-ephemeral
  labels: {app: {{ $app }}}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: {{ $name }}-ephemeral}
  minReplicas: {{ .Values.ephemeral.minReplicas }}
  maxReplicas: {{ include "repl.maxEphemeral" . }}
  metrics:
    # Idle streams fill a pod without using CPU. Half of REPL_MAX_CONNECTIONS leaves room for the streams of a failed node,
    # and for users who arrive while a new pod starts.
    - type: Pods
      pods:
        metric: {name: repl_http_streams}
        target: {type: AverageValue, averageValue: {{ toYaml .Values.ephemeral.streamsPerPod }}}
    - type: Resource
      resource:
        name: cpu
        target: {type: Utilization, averageUtilization: 60}
  behavior:
    # A new pod is busy while it catches up and draws streams. That must not start the next one.
    scaleUp: {stabilizationWindowSeconds: 120}
    # The users of a pod that stops all reconnect, so the pods go one by one.
    scaleDown:
      policies: [{type: Pods, value: 1, periodSeconds: 60}]
---
# Evictions also stop only one pod at a time, so that the others have room for its streams.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}-ephemeral
  labels: {app: {{ $app }}}
spec:
  maxUnavailable: 1
  # A pod that isn't ready gets no new streams, and must not block the drain of its machine.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {app: {{ $app }}, ephemeral: "true"}
{{- end }}
