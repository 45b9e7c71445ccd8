{{- $name := include "repl.name" . }}
{{- $app := include "repl.app" . -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ $app }}
  labels: {app: {{ $app }}}
  {{- with merge dict ((.Values.service).annotations | default dict) (include "repl.gkeAnnotations" . | fromYaml) }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  ipFamilyPolicy: PreferDualStack
  selector: {app: {{ $app }}}
  ports:
    - {name: clients, port: 7375, targetPort: clients}
---
# The DNS names of the nodes. They are published before the nodes are ready, since the nodes need each other to become so.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-peers
  labels: {app: {{ $app }}}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: {{ $app }}}
  ports:
    - {name: clients, port: 7375, targetPort: clients}
    - {name: peers, port: 7376, targetPort: peers}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $app }}
  labels: {app: {{ $app }}}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: {{ $app }}}
    matchExpressions: [{key: ephemeral, operator: DoesNotExist}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $app }}
  labels: {app: {{ $app }}}
  annotations: {chart: {{ dir .Template.BasePath | toYaml }}}
spec:
  serviceName: {{ $name }}-peers
  # Change the number of voters here and in REPL_BOOTSTRAP_EXPECT. The next `kubectl apply` would undo a `kubectl scale`.
  replicas: {{ .Values.voters }}
  # Start all nodes at once: they form the cluster together.
  podManagementPolicy: Parallel
  # With `Delete`, scaling to 0 would delete all data.
  persistentVolumeClaimRetentionPolicy: {whenScaled: Retain, whenDeleted: Retain}
  selector:
    matchLabels: {app: {{ $app }}}
  template:
    metadata:
      labels: {app: {{ $app }}}
    spec:
      {{- include "repl.nodePod" . | nindent 6 }}
      topologySpreadConstraints:
        {{- range .Values.scheduling.spreadOver }}
        - maxSkew: 1
          topologyKey: {{ toYaml . }}
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: {{ $app }}}
            matchExpressions: [{key: ephemeral, operator: DoesNotExist}]
        {{- end }}
      containers:
        - name: repl
          {{- include "repl.nodeContainer" . | nindent 10 }}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            {{- if eq (int .Values.voters) 1 }}
            # Never add pods with `kubectl scale`: each would create a cluster of its own.
            - {name: REPL_BOOTSTRAP, value: "true"}
            {{- else }}
            # If this is lower than `replicas`, the empty pods can form a second cluster after a restore.
            - {name: REPL_BOOTSTRAP_EXPECT, value: "{{ .Values.voters | default 3 }}"}
            # Resolves to the addresses of all nodes.
            - {name: REPL_JOIN, value: {{ $name }}-peers}
            {{- end }}
            - {name: REPL_ADVERTISE_PEER, value: $(POD_NAME).{{ $name }}-peers}
            # The URL at which clients reach this node. If they connect from outside the cluster, set the external one.
            - {name: REPL_ADVERTISE, value: {{ (.Values.settings).advertise | default (printf "%s://$(POD_NAME).%s-peers.$(POD_NAMESPACE).svc:7375" (include "repl.scheme" .) $name) | quote }}}
            {{- include "repl.settings" . | nindent 12 }}
          # If you set REPL_MAX_CONNECTIONS, set the memory limit to 1 GiB plus 300 KiB for each connection (docs/security.md).
          resources: {{- toYaml .Values.resources | nindent 12 }}
      volumes:
        {{- include "repl.secretVolume" . | nindent 8 }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        {{- include "repl.claim" .Values.storage | nindent 8 }}
