{{- $name := include "quorate.name" . }}
{{- $options := list "--config" "/etc/quorate/config/cluster.toml" "--timeout" "1m" }}
{{- if .Values.recover.node }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-recover
  namespace: {{ .Release.Namespace | quote }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
spec:
  {{- $command := list "quorate" "shard" "recover" "--data" "/var/lib/quorate/data" }}
  {{- if .Values.recover.confirm }}{{ $command = append $command "--yes" }}{{ end }}
  {{- $claim := printf "data-%s-%d" $name (int .Values.recover.node) }}
  {{- $job := dict "root" . "task" "recover" "command" $command "claim" $claim "path" "/var/lib/quorate" }}
  {{- include "quorate.job" $job | nindent 2 }}
{{- else }}
# Added nodes join as spares. This gives them their replicas, and changes nothing for the others.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-voters
  namespace: {{ .Release.Namespace | quote }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  {{- $groups := ternary "1" "0 1" (eq (int .Values.shards) 1) }}
  {{- $add := printf "until quorate group add $group --node $node --wait %s; do sleep 2; done" (join " " $options) }}
  {{- $script := printf "for node in %s; do for group in %s; do %s; done; done" (seq (int .Values.size)) $groups $add }}
  {{- include "quorate.job" (dict "root" . "task" "voters" "command" (list "sh" "-c" $script)) | nindent 2 }}
{{- end }}
{{- if and .Values.restore.file .Release.IsInstall }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-restore
  namespace: {{ .Release.Namespace | quote }}
spec:
  {{- $command := concat (list "quorate" "restore" (printf "/backups/%s" .Values.restore.file)) $options }}
  {{- $job := dict "root" . "task" "restore" "command" $command "claim" .Values.restore.claim "path" "/backups" }}
  {{- include "quorate.job" $job | nindent 2 }}
{{- end }}
{{- $claim := lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "%s-backups" $name) }}
{{- if and .Values.backup.enabled (not .Values.backup.claim) (ne (dig "status" "phase" "" $claim) "Bound") }}
---
# Many storage classes bind a claim only for its first pod, and `helm --wait` waits for that.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-backup-{{ include "quorate.backupJob" . | sha256sum | trunc 6 }}
  namespace: {{ .Release.Namespace | quote }}
spec:
  {{- include "quorate.backupJob" . | nindent 2 }}
{{- end }}
---
# A rollback renders no template, so it needs a job to notice that the cluster has grown since this revision.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-must-not-shrink
  namespace: {{ .Release.Namespace | quote }}
  annotations:
    helm.sh/hook: pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  {{- $script := printf "! grep -x 'id = %d' /etc/quorate/config/cluster.toml" (add1 .Values.size) }}
  {{- include "quorate.job" (dict "root" . "task" "check" "command" (list "sh" "-c" $script) "isCheck" true) | nindent 2 }}
