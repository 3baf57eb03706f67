{{/* The pod of a node. Any change of it replaces all pods. */}}
{{- define "quorate.nodePod" -}}
{{- $name := include "quorate.name" . -}}
metadata:
  labels:
    app.kubernetes.io/name: {{ $name }}
    app.kubernetes.io/part-of: {{ $name }}
    {{- with .Values.podLabels }}{{ toYaml . | nindent 4 }}{{ end }}
  annotations:
    quorate/settings: {{ include "quorate.settings" . | sha256sum | quote }}
    {{- with .Values.podAnnotations }}{{ toYaml . | nindent 4 }}{{ end }}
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
  {{- include "quorate.pod" . | nindent 2 }}
    {{- range $volume, $source := include "quorate.files" . | fromYaml }}
    - name: {{ $volume }}
      {{- toYaml $source | nindent 6 }}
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
            {{- include "quorate.settings" . | replace "$" "$$" | nindent 12 }}
      {{- end }}
        - name: QUORATE_NODE
          valueFrom:
            fieldRef:
              fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
        {{- with .Values.holdLevel }}
        - {name: QUORATE_HOLD_LEVEL, value: "{{ int . }}"}
        {{- end }}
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
        {{- toYaml .Values.resources | nindent 8 }}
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
      {{- include "quorate.container" . | nindent 6 }}
        - {name: config, mountPath: /etc/quorate/config, readOnly: true}
        - {name: certificates, mountPath: /etc/quorate/certificates, readOnly: true}
        - {name: data, mountPath: /var/lib/quorate}
        {{- if .Values.etcd.clientAuthoritySecret }}
        - {name: clients, mountPath: /etc/quorate/clients, readOnly: true}
        {{- end }}
{{- end }}
