# A cluster of three voters. It needs Kubernetes 1.30, the Secret `repl`, and your own image in `image:`.
# docs/kubernetes.md has the instructions. Edit a copy, since `make golden` renders this file from deploy/helm/repl.
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: repl
  labels: {app: repl}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: repl}
    matchExpressions: [{key: ephemeral, operator: DoesNotExist}]
---
apiVersion: v1
kind: Service
metadata:
  name: repl
  labels: {app: repl}
spec:
  ipFamilyPolicy: PreferDualStack
  selector: {app: repl}
  ports:
    - {name: clients, port: 7375, targetPort: clients}
---
# The DNS names of the nodes. They are published before the nodes are ready, since the nodes need each other to become so.
apiVersion: v1
kind: Service
metadata:
  name: repl-peers
  labels: {app: repl}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: repl}
  ports:
    - {name: clients, port: 7375, targetPort: clients}
    - {name: peers, port: 7376, targetPort: peers}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: repl
  labels: {app: repl}
  annotations: {chart: repl}
spec:
  serviceName: repl-peers
  # Change the number of voters here and in REPL_BOOTSTRAP_EXPECT. The next `kubectl apply` would undo a `kubectl scale`.
  replicas: 3
  # Start all nodes at once: they form the cluster together.
  podManagementPolicy: Parallel
  # With `Delete`, scaling to 0 would delete all data.
  persistentVolumeClaimRetentionPolicy: {whenScaled: Retain, whenDeleted: Retain}
  selector:
    matchLabels: {app: repl}
  template:
    metadata:
      labels: {app: repl}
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
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: repl}
            matchExpressions: [{key: ephemeral, operator: DoesNotExist}]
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
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            # If this is lower than `replicas`, the empty pods can form a second cluster after a restore.
            - {name: REPL_BOOTSTRAP_EXPECT, value: "3"}
            # Resolves to the addresses of all nodes.
            - {name: REPL_JOIN, value: repl-peers}
            - {name: REPL_ADVERTISE_PEER, value: $(POD_NAME).repl-peers}
            # The URL at which clients reach this node. If they connect from outside the cluster, set the external one.
            - {name: REPL_ADVERTISE, value: "http://$(POD_NAME).repl-peers.$(POD_NAMESPACE).svc:7375"}
            - {name: REPL_CLUSTER_SECRET_FILE, value: /etc/repl/cluster-secret}
            # Every pod can reach it, unless a NetworkPolicy says otherwise.
            - {name: REPL_METRICS_LISTEN, value: "[::]:7377"}
            # Keep this at about 40 % of a voter's volume, and check that the messages fit the memory limit: docs/sizing.md.
            - {name: REPL_MAX_TOTAL_BYTES, value: "4GB"}
            - {name: REPL_TOKEN_SECRET_FILE, value: "/etc/repl/token-secret"}
            # Whoever connects from one of these networks can claim any address in X-Forwarded-For, so narrow them to the pods
            # of your ingress. Remove this if clients come through a Service of type LoadBalancer or NodePort.
            - {name: REPL_TRUSTED_PROXY, value: "10.0.0.0/8,172.16.0.0/12,192.168.0.0/16,100.64.0.0/10,fc00::/7"}
          # If you set REPL_MAX_CONNECTIONS, set the memory limit to 1 GiB plus 300 KiB for each connection (docs/security.md).
          resources:
            limits:
              memory: 4Gi
            requests:
              cpu: 250m
              memory: 512Mi
      volumes:
        - name: secrets
          secret: {secretName: repl, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
