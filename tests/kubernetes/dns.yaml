# The DNS of `sandbox`. Each pod keeps to one of three servers, which cache answers for 30 s, as if each machine had a cache of its own.
apiVersion: v1
kind: Service
metadata: {name: kube-dns, namespace: kube-system}
spec:
  clusterIP: DNS_ADDRESS
  sessionAffinity: ClientIP
  selector: {app: dns}
  ports:
    - {name: udp, port: 53, targetPort: 5353, protocol: UDP}
    - {name: tcp, port: 53, targetPort: 5353}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: coredns, namespace: kube-system}
data:
  Corefile: |
    cluster.local:5353 {
      ready
      kubernetes {
        ttl 30
      }
      cache 30
      loadbalance
    }
    .:5353 {
      template ANY ANY {
        rcode NXDOMAIN
      }
    }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: coredns}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cluster-admin}
subjects: [{kind: ServiceAccount, name: default, namespace: kube-system}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: coredns, namespace: kube-system}
spec:
  replicas: 3
  selector:
    matchLabels: {app: dns}
  template:
    metadata:
      labels: {app: dns}
    spec:
      dnsPolicy: Default
      containers:
        - name: dns
          image: coredns:local
          args: [-conf, /etc/coredns/Corefile]
          readinessProbe: {httpGet: {path: /ready, port: 8181}, periodSeconds: 5, timeoutSeconds: 5, failureThreshold: 60}
          volumeMounts: [{name: settings, mountPath: /etc/coredns}]
      volumes: [{name: settings, configMap: {name: coredns}}]
