# Adds 1 to 27 ephemeral nodes to the cluster of repl.yaml. They join and leave automatically as the load changes.
# docs/kubernetes.md has the instructions. Edit a copy, since `make golden` renders this file from deploy/helm/repl.
---
# Evictions also stop only one pod at a time, so that the others have room for its streams.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: repl-ephemeral
  labels: {app: repl}
spec:
  maxUnavailable: 1
  # A pod that isn't ready gets no new streams, and must not block the drain of its machine.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {app: repl, ephemeral: "true"}
---
# Give these pods the image and the settings of the voters. They store all messages too, but keep nothing when they go.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: repl-ephemeral
  labels: {app: repl}
spec:
  # The autoscaler sets the replicas. An update adds none, so the cluster stays within thirty nodes.
  strategy:
    rollingUpdate: {maxSurge: 0, maxUnavailable: 1}
  selector:
    matchLabels: {app: repl, ephemeral: "true"}
  template:
    metadata:
      labels: {app: repl, ephemeral: "true"}
      # Without this, the emptyDir volume keeps Cluster Autoscaler from removing the pod's machine.
      annotations: {cluster-autoscaler.kubernetes.io/safe-to-evict: "true"}
    spec:
      # Prevents Kubernetes from setting REPL_PORT and similar variables for its services.
      enableServiceLinks: false
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        seccompProfile: {type: RuntimeDefault}
        # On OpenShift, remove these four fields, which it assigns itself.
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seLinuxOptions: {level: "s0:c396,c397,c398"}
      # The sum of preStop, --drain-window-max (25s) and the rest of the shutdown.
      terminationGracePeriodSeconds: 75
      # The voters count too, so that a failed machine takes as few streams with it as possible.
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: repl}
      containers:
        - name: repl
          image: repl:0.11.0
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
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/repl}
            - {name: secrets, mountPath: /etc/repl, readOnly: true}
          env:
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - {name: REPL_EPHEMERAL, value: "true"}
            - {name: REPL_JOIN, value: repl-peers}
            # The node adds its ports, and the brackets of an IPv6 address.
            - {name: REPL_ADVERTISE_PEER, value: $(POD_IP)}
            - {name: REPL_ADVERTISE, value: "$(POD_IP)"}
            - {name: REPL_CLUSTER_SECRET_FILE, value: /etc/repl/cluster-secret}
            # Every pod can reach it, unless a NetworkPolicy says otherwise.
            - {name: REPL_METRICS_LISTEN, value: "[::]:7377"}
            # Keep this at about 40 % of a voter's volume, and check that the messages fit the memory limit: docs/sizing.md.
            - {name: REPL_MAX_TOTAL_BYTES, value: "4GB"}
            - {name: REPL_TOKEN_SECRET_FILE, value: "/etc/repl/token-secret"}
            # Whoever connects from one of these networks can claim any address in X-Forwarded-For, so narrow them to the pods
            # of your ingress. Remove this if clients come through a Service of type LoadBalancer or NodePort.
            - {name: REPL_TRUSTED_PROXY, value: "10.0.0.0/8,172.16.0.0/12,192.168.0.0/16,100.64.0.0/10,fc00::/7"}
          resources:
            limits:
              memory: 4Gi
            requests:
              cpu: "1"
              ephemeral-storage: 10Gi
              memory: 512Mi
      volumes:
        - name: secrets
          secret: {secretName: repl, defaultMode: 0440}
        - name: data
          emptyDir: {}
---
# It sees only the ephemeral pods. They draw their share of the streams, so their load stands for that of all nodes.
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: repl-ephemeral
  labels: {app: repl}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: repl-ephemeral}
  minReplicas: 1
  maxReplicas: 27
  metrics:
    # Idle streams fill a pod without using CPU. Half of REPL_MAX_CONNECTIONS leaves room for the streams of a failed node,
    # and for users who arrive while a new pod starts.
    - type: Pods
      pods:
        metric: {name: repl_http_streams}
        target: {type: AverageValue, averageValue: 5k}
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
