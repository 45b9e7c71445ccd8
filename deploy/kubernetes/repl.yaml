# A cluster of three voters, with the image of deploy/docker. Clients need tokens signed with
# `token-secret` (`repl token create --secret-file …`). Requires Kubernetes 1.30.
#
# No image is published. Build one (docs/containers.md), push it to a registry of your own, and put its name into `image:` below,
# and into autoscaling.yaml if you use that. Without a registry in the name, Kubernetes would look for the image on Docker Hub.
#
#   kubectl create secret generic repl \
#     --from-literal=cluster-secret=$(openssl rand -hex 32) --from-literal=token-secret=$(openssl rand -hex 32)
#   kubectl apply --filename deploy/kubernetes/repl.yaml
#
# autoscaling.yaml adds nodes that come and go with the load.
#
# To add voters, run `kubectl scale statefulset repl --replicas 5`. Before scaling down, remove the nodes with the highest
# numbers: `kubectl exec repl-0 -- repl cluster remove <NODE>`. Scaling down deletes their volumes, so that the pods can
# later join as new nodes. To pause the cluster, delete the StatefulSet, which keeps them.
#
# Point your ingress at the Service `repl`, and narrow REPL_TRUSTED_PROXY below to its pods. Prometheus scrapes port 7377 of
# each pod, which needs no token, and so is in no Service: `dns_sd_configs: [{names: [repl-peers.NAMESPACE.svc], type: A, port: 7377}]`.
#
# tests/it/operations/containers.rs checks settings, names and ports without Kubernetes. The API server of Kubernetes 1.34 accepts both
# files with strict validation, but their pods have not been run in a cluster.
#
# Scaling to 0 would delete all data. This refuses it. Creating it takes the rights of a cluster administrator; without it,
# set `whenScaled: Retain` below, and delete the claims of removed nodes yourself.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: repl-keeps-three-nodes
spec:
  matchConstraints:
    resourceRules:
      - {apiGroups: [apps], apiVersions: [v1], operations: [UPDATE], resources: [statefulsets, statefulsets/scale], resourceNames: [repl]}
  validations:
    - expression: has(object.spec.replicas) && object.spec.replicas >= 3
      message: Scaling down deletes volumes, and repl needs three. To pause it, delete the StatefulSet, which keeps them.
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: repl-keeps-three-nodes
spec:
  policyName: repl-keeps-three-nodes
  validationActions: [Deny]
---
apiVersion: v1
kind: Service
metadata:
  name: repl
  labels: {app: repl}
spec:
  selector: {app: repl}
  ports:
    - {name: clients, port: 7375, targetPort: clients}
---
# DNS names of the nodes (repl-0.repl-peers …). Published before the nodes are ready, since they need each other to
# become so.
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
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: repl
  labels: {app: repl}
spec:
  serviceName: repl-peers
  replicas: 3
  # Start all nodes at once: they form the cluster together.
  podManagementPolicy: Parallel
  # A removed node can't come back with its old data.
  persistentVolumeClaimRetentionPolicy: {whenScaled: Delete, whenDeleted: Retain}
  selector:
    matchLabels: {app: repl}
  template:
    metadata:
      labels: {app: repl}
    spec:
      # Prevents Kubernetes from setting REPL_PORT and similar variables for its services.
      enableServiceLinks: false
      automountServiceAccountToken: false
      # The sum of preStop, --drain-window-max (25 s) and the rest of the shutdown.
      terminationGracePeriodSeconds: 75
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: repl}
            matchExpressions: [{key: ephemeral, operator: DoesNotExist}]
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: repl
          image: repl:0.9.0
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - {name: REPL_BOOTSTRAP_EXPECT, value: "3"}
            # Resolves to the addresses of all nodes.
            - {name: REPL_JOIN, value: repl-peers}
            - {name: REPL_ADVERTISE_PEER, value: $(POD_NAME).repl-peers}
            # The URL at which clients reach this node. If they connect from outside the cluster, set the external one.
            - {name: REPL_ADVERTISE, value: "http://$(POD_NAME).repl-peers:7375"}
            - {name: REPL_CLUSTER_SECRET_FILE, value: /etc/repl/cluster-secret}
            - {name: REPL_TOKEN_SECRET_FILE, value: /etc/repl/token-secret}
            # Browsers come through an ingress, which names them in X-Forwarded-For. These are all private networks, and whoever
            # connects from one can claim any address. Remove this if clients come through a Service of type LoadBalancer or NodePort.
            - {name: REPL_TRUSTED_PROXY, value: "10.0.0.0/8,172.16.0.0/12,192.168.0.0/16"}
            # Every pod can reach it, unless a NetworkPolicy says otherwise.
            - {name: REPL_METRICS_LISTEN, value: "0.0.0.0:7377"}
            # 40 % of the volume. In messages of 500 bytes or more, it also fits the memory below: docs/sizing.md.
            - {name: REPL_MAX_TOTAL_BYTES, value: 4GB}
            # This is the default. If you change it, set the memory limit to 1 GiB plus 300 KiB for each connection (docs/security.md).
            # - {name: REPL_MAX_CONNECTIONS, value: "10000"}
            # Quotas keep one user from filling the cluster. Check that your backends are exempt: docs/access.md.
            # - {name: REPL_MAX_DAILY_BYTES_PER_USER, value: 20MB}
            # - {name: REPL_MAX_DAILY_TOPICS_PER_USER, value: "100"}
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
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          resources:
            requests: {cpu: 250m, memory: 512Mi}
            limits: {memory: 4Gi}
          volumeMounts:
            - {name: data, mountPath: /var/lib/repl}
            - {name: secrets, mountPath: /etc/repl, readOnly: true}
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
