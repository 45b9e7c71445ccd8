# docs/kubernetes.md has the procedures. Leave out a section that you don't change: an empty one deletes its defaults.

# The name of the Service and the StatefulSet, the label `app`, and the beginning of all other names. Never change it, since the
# volumes are found by it. It may be a template, such as "{{ .Release.Name }}-repl".
# Default: the release's name. As a dependency of another chart, it is required.
name: ""

image:
  # Without a registry in the name, Kubernetes looks for the image on Docker Hub.
  repository: repl
  # Default: the chart's version.
  tag: ""
  # The names of Secrets with credentials for the registry.
  pullSecrets: []

# An existing Secret with the keys `cluster-secret` and `token-secret`. Each of its keys is a file in /etc/repl.
# Default: `name`.
existingSecret: ""

# 1, 3 or 5. Remove voters from the cluster before you lower it. 0 pauses the voters, and keeps their data.
voters: 3

# The volume of each voter. Kubernetes doesn't allow changes of these in an existing StatefulSet.
# With another size, also change `max-total-bytes` in `settings`.
storage:
  size: 10Gi
  # Default: the cluster's default storage class.
  className: ""

# If you change `max-connections` from 10,000, set the memory limit to 1 GiB plus 300 KiB for each connection (docs/security.md).
resources:
  requests: {cpu: 250m, memory: 512Mi}
  limits: {memory: 4Gi}

scheduling:
  # The labels of machines over whose values the pods spread, if they can. Add topology.kubernetes.io/zone for zones.
  spreadOver: [kubernetes.io/hostname]
  nodeSelector: {}
  affinity: {}
  tolerations: []
  priorityClassName: ""

# The nodes' settings, with the names and values of a settings file (docs/reference/settings.md). `null` removes one.
# Put text in quotes if YAML would read it as a number or a boolean, such as "20270105" or "no". The chart refuses it otherwise.
# Only in `advertise` does Kubernetes expand variables: $(POD_NAME) and $(POD_NAMESPACE) for voters, $(POD_IP) for ephemeral nodes.
settings:
  token-secret-file: /etc/repl/token-secret
  # Browsers come through an ingress, which names them in X-Forwarded-For. These are all private networks, and whoever
  # connects from one can claim any address, so narrow them to the ingress's pods. Remove this setting if clients come
  # through a Service of type LoadBalancer or NodePort. Add the ingress's network if it is public, as with IPv6 on EKS.
  trusted-proxy: [10.0.0.0/8, 172.16.0.0/12, 192.168.0.0/16, 100.64.0.0/10, "fc00::/7"]
  # 40 % of the volume. In messages of 500 bytes or more, it also fits the memory limit (docs/sizing.md).
  max-total-bytes: 4GB

# Nodes without a volume, which an autoscaler starts and stops.
ephemeral:
  enabled: false
  minReplicas: 1
  # With the voters, at most 30. Default: as many as that allows.
  maxReplicas: null
  # Half of `max-connections` leaves room for the streams of a failed node, and for users who arrive while a pod starts.
  streamsPerPod: 5k
  resources:
    requests: {cpu: "1", memory: 512Mi, ephemeral-storage: 10Gi}
    limits: {memory: 4Gi}

backup:
  enabled: false
  # Each schedule has a CronJob, which replaces its own file: `daily` writes daily.backup.
  schedules:
    daily: "17 3 * * *"
  # It needs room for each file twice, and for one more while that is written.
  storage:
    size: 20Gi
    className: ""

service:
  # On GKE, an Ingress adds `cloud.google.com/neg` and `cloud.google.com/backend-config`, unless they are set here.
  # A BackendConfig of your own needs a long `timeoutSec`, or streams end after 30 s.
  annotations: {}

ingress:
  enabled: false
  host: ""
  className: ""
  # The Secret with the certificate for the host. Default: no TLS.
  tlsSecret: ""
  # The chart adds `alb.ingress.kubernetes.io/target-type: ip`, unless it is set here.
  annotations: {}

# Only this release's pods may then reach the peer port.
networkPolicy:
  enabled: false
  # Who may reach the client port, in the form of a NetworkPolicy's `from`. Default: everybody.
  clients: []
  # Who may reach the metrics port, which needs no token. Default: nobody.
  metrics: []
