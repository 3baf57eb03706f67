{{- $name := include "quorate.name" . }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  # The chart compares the values of an upgrade, or of a new installation on these volumes, with these.
  annotations:
    helm.sh/resource-policy: keep
    quorate/storage: {{ toJson .Values.storage | quote }}
    quorate/secret: {{ include "quorate.secret" . }}
    quorate/hosts: {{ join "," .Values.tls.hosts | quote }}
    quorate/shards: {{ .Values.shards | quote }}
    quorate/clusterId: {{ include "quorate.clusterId" . | quote }}
    quorate/tls: {{ include "quorate.authority" . | quote }}
    quorate/restore: {{ .Values.restore.file | quote }}
data:
  cluster.toml: |
    {{- include "quorate.members" . | nindent 4 }}
{{ include "quorate.settings" . | nindent 4 }}
  {{- if include "quorate.isOnline" . }}
  values-checksum: {{ include "quorate.valuesChecksum" . | quote }}
  {{- end }}
  {{- if .Values.recover.node }}
  stopped: The nodes are stopped for a recovery.
  {{- end }}
---
# Gives each pod a stable name.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
spec:
  clusterIP: None
  # No node is ready before it has found the others, and they must reach a node to heal it.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: {{ $name }}
  ports:
    - {name: quorate, port: 7101}
    - {name: https, port: 7201}
    {{- if .Values.etcd.enabled }}
    - {name: etcd, port: {{ .Values.etcd.port }}}
    {{- end }}
---
# Leads only to ready nodes, for browsers and for clients of etcd.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-client
  namespace: {{ .Release.Namespace | quote }}
spec:
  selector:
    app.kubernetes.io/name: {{ $name }}
  ports:
    - {name: quorate, port: 7101}
    - {name: https, port: 7201}
    {{- if .Values.etcd.enabled }}
    - {name: etcd, port: {{ .Values.etcd.port }}}
    {{- end }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
spec:
  serviceName: {{ $name }}
  replicas: {{ if .Values.recover.node }}0{{ else }}{{ .Values.size }}{{ end }}
  # The number of a pod is the ID of its node.
  ordinals: {start: 1}
  # The cluster is created when all nodes run. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  # Time for a restarted node to catch up before the next one stops.
  minReadySeconds: 10
  selector:
    matchLabels:
      app.kubernetes.io/name: {{ $name }}
  template:
    metadata:
      labels:
        app.kubernetes.io/name: {{ $name }}
        app.kubernetes.io/part-of: {{ $name }}
        {{- with .Values.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      annotations:
        quorate/settings: {{ include "quorate.settings" . | sha256sum | quote }}
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      # Time to hand over leadership.
      terminationGracePeriodSeconds: 30
      {{- with .Values.spreadOver }}
      # Remove this to try the cluster on a single machine.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: {{ . }}
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: {{ $name }}
      {{- end }}
      {{- include "quorate.pod" . | nindent 6 }}
        {{- range $volume, $source := include "quorate.files" . | fromYaml }}
        - name: {{ $volume }}
          {{- toYaml $source | nindent 10 }}
        {{- end }}
        {{- with .Values.etcd.clientAuthoritySecret }}
        - name: clients
          secret: {secretName: {{ . }}, items: [{key: ca.crt, path: ca.crt}]}
        {{- end }}
      containers:
        - name: quorate
          {{- /* In the plain manifests, people edit the ConfigMap. */}}
          {{- if (.Values.global).quorateManifests }}
          args: [node, --config, /etc/quorate/config/cluster.toml]
          env:
          {{- else }}
          # Only the members come from the ConfigMap. So a pod that an upgrade has not replaced yet restarts with the
          # settings that have worked with its image.
          command:
            - sh
            - -ec
            - |
              sed '/^\[listen\]/,$d' /etc/quorate/config/cluster.toml >/tmp/cluster.toml
              printenv SETTINGS >>/tmp/cluster.toml
              exec quorate node --config /tmp/cluster.toml
          env:
            - name: SETTINGS
              value: |
                {{- include "quorate.settings" . | replace "$" "$$" | nindent 16 }}
          {{- end }}
            - name: QUORATE_NODE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
            # For commands in the pod.
            - {name: QUORATE_ENDPOINTS, value: "{{ $name }}.{{ .Release.Namespace }}.svc:7101"}
            - {name: QUORATE_CERTIFICATES, value: /etc/quorate/certificates}
          ports:
            - {name: quorate, containerPort: 7101}
            - {name: https, containerPort: 7201}
            {{- if .Values.etcd.enabled }}
            - {name: etcd, containerPort: {{ .Values.etcd.port }}}
            {{- end }}
          # The node derives the limit of its store from these.
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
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
          {{- include "quorate.container" . | nindent 10 }}
            - {name: config, mountPath: /etc/quorate/config, readOnly: true}
            - {name: certificates, mountPath: /etc/quorate/certificates, readOnly: true}
            - {name: data, mountPath: /var/lib/quorate}
            {{- if .Values.etcd.clientAuthoritySecret }}
            - {name: clients, mountPath: /etc/quorate/clients, readOnly: true}
            {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size }}}
---
# Draining machines never takes away the majority of three or more nodes.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: {{ $name }}
