{{- $name := include "quorate.name" . }}
{{- if .Values.backup.enabled }}
{{- /* A bound claim cannot be replaced, so the chart lets go of it. */}}
{{- if not (or .Values.backup.claim (lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "%s-backups" $name))) }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $name }}-backups
  namespace: {{ .Release.Namespace | quote }}
  annotations:
    helm.sh/resource-policy: keep
spec:
  accessModes: [ReadWriteOnce]
  {{- with .Values.backup.className }}
  storageClassName: {{ quote . }}
  {{- end }}
  resources:
    requests: {storage: {{ .Values.backup.size }}}
---
{{- end }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}-backup
  namespace: {{ .Release.Namespace | quote }}
spec:
  schedule: {{ .Values.backup.schedule | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      {{- include "quorate.backupJob" . | nindent 6 }}
{{- end }}
