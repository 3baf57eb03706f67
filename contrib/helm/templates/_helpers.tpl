{{/* As a dependency, the chart must not take the names of its parent. */}}
{{- define "quorate.name" -}}
{{ .Release.Name }}{{ if not .Chart.IsRoot }}-{{ .Chart.Name | lower }}{{ end }}
{{- end }}

{{- define "quorate.clusterId" -}}
{{ .Values.clusterId | default (include "quorate.name" .) }}
{{- end }}

{{- define "quorate.secret" -}}
{{ .Values.tls.secret | default (printf "%s-certificates" (include "quorate.name" .)) }}
{{- end }}

{{/* Who signs the certificates. */}}
{{- define "quorate.authority" -}}
{{- with .Values.tls }}
{{- if .secret }}secret{{ else if .certManager.enabled }}cert-manager/{{ .certManager.issuerRef.name | default "" }}{{ else }}chart{{ end }}
{{- end }}
{{- end }}

{{/* The settings that a running node must be restarted for. */}}
{{- define "quorate.settings" -}}
{{- $config := .Values.config | default dict -}}
# The name of a new pod resolves late, and may still have the address of the previous one.
[listen]
address = "[::]:7101"

# A subdirectory, because Kubernetes makes the root of a volume accessible to a group.
[node]
data_dir = "/var/lib/quorate/data"
{{- with $config.node }}{{ nindent 0 . }}{{ end }}

[security]
certificates = "/etc/quorate/certificates"

[http]
address = "[::]:7201"
{{- with $config.http }}{{ nindent 0 . }}{{ end }}

[log]
format = "json"
{{- with $config.log }}{{ nindent 0 . }}{{ end }}
{{- if .Values.etcd.enabled }}

[etcd]
address = "[::]:{{ .Values.etcd.port }}"
certificate = "/etc/quorate/certificates/tls.crt"
key = "/etc/quorate/certificates/tls.key"
{{- with $config.etcd }}{{ nindent 0 . }}{{ end }}
{{- if .Values.etcd.clientAuthoritySecret }}
client_authority = "/etc/quorate/clients/ca.crt"
{{- end }}
{{- if gt (int .Values.shards) 1 }}
name = "etcd"
{{- end }}
{{- end }}
{{- if .Values.restore.file }}

[restore]
start_closed = true
{{- end }}
{{- range $table, $lines := omit $config "node" "http" "log" "etcd" }}

[{{ $table }}]
{{ $lines }}
{{- end }}
{{- end }}

{{/* What all pods share. It ends inside the list of volumes. */}}
{{- define "quorate.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  {{- with .Values.runAs }}
  runAsUser: {{ int . }}
  runAsGroup: {{ int . }}
  fsGroup: {{ int . }}
  {{- end }}
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- range $key, $value := pick .Values "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}
{{- if $value }}
{{ $key }}: {{ toJson $value }}
{{- end }}
{{- end }}
volumes:
  - name: config
    configMap: {name: {{ include "quorate.name" . }}}
  - name: certificates
    # 288 is the mode 0440.
    secret: {secretName: {{ include "quorate.secret" . }}, defaultMode: 288}
  - name: tmp
    emptyDir: {}
{{- end }}

{{/* What all containers share. It ends inside the list of mounts. */}}
{{- define "quorate.container" -}}
image: {{ required "set `image` to an image that you have built from contrib/Containerfile" .Values.image | quote }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
volumeMounts:
  - {name: config, mountPath: /etc/quorate/config, readOnly: true}
  - {name: certificates, mountPath: /etc/quorate/certificates, readOnly: true}
  - {name: tmp, mountPath: /tmp}
{{- end }}

{{/* The spec of a job: `root`, `task`, `command`, and optionally `isCheck`, or a `claim` with its `path`. */}}
{{- define "quorate.job" -}}
backoffLimit: {{ if .isCheck }}0{{ else }}6{{ end }}
# A run that hangs must not hold up the next one.
activeDeadlineSeconds: 3600
template:
  metadata:
    labels:
      # With the name of the nodes, their service and their disruption budget would count this pod.
      app.kubernetes.io/name: {{ include "quorate.name" .root }}-{{ .task }}
      app.kubernetes.io/part-of: {{ include "quorate.name" .root }}
      {{- with .root.Values.podLabels }}{{ toYaml . | nindent 6 }}{{ end }}
    {{- with .root.Values.podAnnotations }}
    annotations: {{ toJson . }}
    {{- end }}
  spec:
    restartPolicy: Never
    {{- include "quorate.pod" .root | nindent 4 }}
      {{- with .claim }}
      - name: files
        persistentVolumeClaim: {claimName: {{ . }}}
      {{- end }}
    containers:
      - name: {{ .task }}
        command:
          {{- toYaml .command | nindent 10 }}
        resources:
          requests: {cpu: 100m, memory: 128Mi}
          {{- with .root.Values.resources.limits }}
          limits: {{ toJson . }}
          {{- end }}
        {{- include "quorate.container" .root | nindent 8 }}
          {{- if .claim }}
          - {name: files, mountPath: {{ .path }}}
          {{- end }}
{{- end }}

{{- define "quorate.backupJob" -}}
{{- $options := list "--config" "/etc/quorate/config/cluster.toml" "--timeout" "1m" }}
{{- $command := concat (list "quorate-backup" "/backups" (toString (int .Values.backup.keep))) $options }}
{{- $claim := .Values.backup.claim | default (printf "%s-backups" (include "quorate.name" .)) }}
{{- include "quorate.job" (dict "root" . "task" "backup" "command" $command "claim" $claim "path" "/backups") }}
{{- end }}
