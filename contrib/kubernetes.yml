# Three nodes on Kubernetes 1.31 or later. To install them:
#
#   podman build -f contrib/Containerfile -t REGISTRY/quorate:0.9.0 . && podman push REGISTRY/quorate:0.9.0
#   quorate cert certificates
#   kubectl create namespace quorate
#   kubectl -n quorate create secret generic quorate-certificates --from-file=certificates/node
#   kubectl apply -f contrib/kubernetes.yml                        # after setting `image` below
#   kubectl -n quorate exec quorate-1 -- quorate user add app --write app/ --config /etc/quorate/config/cluster.toml
#
# Clients run in the same Kubernetes cluster, with ca.crt, a token, and QUORATE_ENDPOINTS=quorate.quorate.svc:7101. The
# names of the nodes contain the namespace. To renew the certificates, replace the secret; no restart is needed.
#
# A pod that has lost its volume heals from the other two, and is not ready meanwhile. To replace a volume, check that
# the other two pods are ready, and delete the claim and the pod:
#
#   kubectl -n quorate delete pvc/data-quorate-2 pod/quorate-2
#
# Do not change `replicas` alone: the chart in contrib/helm adds nodes. manifests.sh generates the rest from that chart.
---
# Draining machines never takes away the majority of three or more nodes.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: quorate
  namespace: "quorate"
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: quorate
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: quorate
  namespace: "quorate"
  # The chart compares the values of an upgrade, or of a new installation on these volumes, with these.
  annotations:
    helm.sh/resource-policy: keep
    quorate/storage: "{\"className\":\"\",\"size\":\"10Gi\"}"
    quorate/secret: quorate-certificates
    quorate/hosts: ""
    quorate/shards: "1"
    quorate/clusterId: "kubernetes"
    quorate/tls: "secret"
    quorate/restore: ""
data:
  cluster.toml: |
    [cluster]
    id = "kubernetes"
    shards = 1
    [[cluster.nodes]]
    id = 1
    address = "quorate-1.quorate.quorate.svc:7101"
    [[cluster.nodes]]
    id = 2
    address = "quorate-2.quorate.quorate.svc:7101"
    [[cluster.nodes]]
    id = 3
    address = "quorate-3.quorate.quorate.svc:7101"
    # The name of a new pod resolves late, and may still have the address of the previous one.
    [listen]
    address = "[::]:7101"
    # A subdirectory, because Kubernetes makes the root of a volume accessible to a group.
    [node]
    data_dir = "/var/lib/quorate/data"
    [security]
    certificates = "/etc/quorate/certificates"
    [http]
    address = "[::]:7201"
    [log]
    format = "json"
---
# Gives each pod a stable name.
apiVersion: v1
kind: Service
metadata:
  name: quorate
  namespace: "quorate"
spec:
  clusterIP: None
  # No node is ready before it has found the others, and they must reach a node to heal it.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: quorate
  ports:
    - {name: quorate, port: 7101}
    - {name: https, port: 7201}
---
# Leads only to ready nodes, for browsers and for clients of etcd.
apiVersion: v1
kind: Service
metadata:
  name: quorate-client
  namespace: "quorate"
spec:
  selector:
    app.kubernetes.io/name: quorate
  ports:
    - {name: quorate, port: 7101}
    - {name: https, port: 7201}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quorate
  namespace: "quorate"
spec:
  serviceName: quorate
  replicas: 3
  # The number of a pod is the ID of its node.
  ordinals: {start: 1}
  # The cluster is created when all nodes run. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  # Time for a restarted node to catch up before the next one stops.
  minReadySeconds: 10
  selector:
    matchLabels:
      app.kubernetes.io/name: quorate
  template:
    metadata:
      labels:
        app.kubernetes.io/name: quorate
        app.kubernetes.io/part-of: quorate
      annotations:
        quorate/settings: "26618db9bf6e3b0676aaa031fb73d11835f527343f7b8b798b2c49fde4a3e74b"
    spec:
      # Time to hand over leadership.
      terminationGracePeriodSeconds: 30
      # Remove this to try the cluster on a single machine.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: quorate
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        runAsGroup: 999
        fsGroup: 999
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      volumes:
        - name: tmp
          emptyDir: {}
        - name: certificates
          secret:
            defaultMode: 288
            secretName: quorate-certificates
        - name: config
          configMap:
            name: quorate
      containers:
        - name: quorate
          args: [node, --config, /etc/quorate/config/cluster.toml]
          env:
            - name: QUORATE_NODE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
            # For commands in the pod.
            - {name: QUORATE_ENDPOINTS, value: "quorate.quorate.svc:7101"}
            - {name: QUORATE_CERTIFICATES, value: /etc/quorate/certificates}
          ports:
            - {name: quorate, containerPort: 7101}
            - {name: https, containerPort: 7201}
          # The node derives the limit of its store from these.
          resources:
            limits:
              memory: 3Gi
            requests:
              cpu: 500m
          # A node reads its log before it opens its ports.
          startupProbe:
            httpGet: {path: /health/live, port: https, scheme: HTTPS}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 300
          # Not /health/ready: restarting a node does not bring back a majority, and interrupts its healing.
          livenessProbe:
            httpGet: {path: /health/live, port: https, scheme: HTTPS}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /health/ready, port: https, scheme: HTTPS}
            periodSeconds: 5
            timeoutSeconds: 4
          image: "registry.example.com/quorate:0.9.0"
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            - {name: config, mountPath: /etc/quorate/config, readOnly: true}
            - {name: certificates, mountPath: /etc/quorate/certificates, readOnly: true}
            - {name: data, mountPath: /var/lib/quorate}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
