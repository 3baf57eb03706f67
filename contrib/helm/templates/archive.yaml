{{- $name := include "quorate.name" . }}
{{- if (.Values.archive).enabled }}
{{- $url := .Values.archive.url }}
{{- /* A bound claim cannot be replaced, so the chart lets go of it. */}}
{{- if not (or .Values.archive.claim $url (lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "%s-archive" $name))) }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $name }}-archive
  namespace: {{ .Release.Namespace | quote }}
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
spec:
  accessModes: [ReadWriteOnce]
  {{- with .Values.archive.className }}
  storageClassName: {{ quote . }}
  {{- end }}
  resources:
    {{- /* These repeat the defaults, because --reuse-values leaves out those of newer values. */}}
    requests: {storage: {{ .Values.archive.size | default "32Gi" }}}
---
{{- end }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-archive
  namespace: {{ .Release.Namespace | quote }}
spec:
  replicas: 1
  # A follower ends if the bucket refuses it. Such a pod must neither replace its predecessor nor satisfy `helm --wait`.
  minReadySeconds: 10
  # A second follower stands by, but it may not be able to mount the claim of the first.
  strategy: {type: {{ if $url }}RollingUpdate{{ else }}Recreate{{ end }}}
  selector:
    matchLabels:
      app.kubernetes.io/name: {{ $name }}-archive
  {{- $place := ternary (dict "claim" (.Values.archive.claim | default (printf "%s-archive" $name))) (dict "url" $url) (empty $url) }}
  {{- $command := list "quorate" "backup" (print (trimSuffix "/" ($url | default "/backups")) "/" | replace "$" "$$") "--follow" }}
  {{- $command = append $command (print "--keep-for=" (.Values.archive.keepFor | default "7d")) }}
  {{- $command = append $command (print "--interval=" (.Values.archive.interval | default "1s")) }}
  {{- $command = append $command "--config=/etc/quorate/config/cluster.toml" }}
  {{- $pod := dict "root" . "task" "archive" "isLasting" true "command" $command "backups" $place }}
  {{- include "quorate.job" (set $pod "env" (dict "TMPDIR" "/tmp")) | nindent 2 }}
{{- end }}
