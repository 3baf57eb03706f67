{{/* The volumes of most jobs, by their names below /etc/quorate. 288 is the mode 0440. */}}
{{- define "quorate.files" -}}
config:
  configMap: {name: {{ include "quorate.name" . }}}
certificates:
  secret: {secretName: {{ include "quorate.secret" . }}, defaultMode: 288}
{{- end }}

{{/* A volume with the token of each user: `root`, and `isCheck` for only those that users have brought. */}}
{{- define "quorate.tokens" -}}
{{- $sources := list }}
{{- range $user, $_ := include "quorate.users" .root | fromJson }}
{{- $own := (get $.root.Values.users $user).tokenSecret }}
{{- if or $own (not $.isCheck) }}
{{- $name := $own | default (printf "%s-user-%s" (include "quorate.name" $.root) $user) }}
{{- $secret := dict "name" $name "optional" true "items" (list (dict "key" "token" "path" $user)) }}
{{- $sources = append $sources (dict "secret" $secret) }}
{{- end }}
{{- end }}
{{- with $sources }}
tokens:
  projected: {sources: {{ toJson . }}, defaultMode: 288}
{{- end }}
{{- end }}

{{/*
The spec of a job: `root`, `task`, and a `command` or the name of a `script`. Optional: `isCheck`, `env`, other `files`,
and a `claim` with its `path`, or the place of `backups`, which has a `claim` or a `url`. With `isLasting`, it is the
`template` of a deployment instead.
*/}}
{{- define "quorate.job" -}}
{{- $files := ternary .files (include "quorate.files" .root | fromYaml) (hasKey . "files") | deepCopy }}
{{- $env := .env | default dict | deepCopy }}
{{- $claim := .claim | default (.backups).claim }}
{{- $bucket := dict }}
{{- with (.backups).url }}
{{- $bucket = $.root.Values.bucket | default dict }}
{{- $env = merge $env (dict "BACKUPS" (print (trimSuffix "/" .) "/")) ($bucket.env | default dict) }}
{{- with $bucket.secret }}{{ $_ := set $files "bucket" (dict "secret" (dict "secretName" . "defaultMode" 288)) }}{{ end }}
{{- else }}
{{- if .backups }}{{ $_ := set $env "BACKUPS" "/backups/" }}{{ end }}
{{- end }}
{{- if not .isLasting -}}
backoffLimit: {{ if .isCheck }}0{{ else }}6{{ end }}
# A run that hangs must not hold up the next one.
activeDeadlineSeconds: {{ if .isCheck }}{{ (.root.Values.checks).timeoutSeconds | default 240 | int }}{{ else }}3600{{ end }}
{{ end -}}
template:
  metadata:
    labels:
      # With the name of the nodes, their service and their disruption budget would count this pod.
      app.kubernetes.io/name: {{ include "quorate.name" .root }}-{{ .task }}
      app.kubernetes.io/part-of: {{ include "quorate.name" .root }}
      {{- with merge dict ((.root.Values.jobPods).labels | default dict) (.root.Values.podLabels | default dict) }}
      {{- toYaml . | nindent 6 }}
      {{- end }}
    {{- with merge dict ((.root.Values.jobPods).annotations | default dict) (.root.Values.podAnnotations | default dict) }}
    annotations: {{ toJson . }}
    {{- end }}
  spec:
    restartPolicy: {{ if .isLasting }}Always{{ else }}Never{{ end }}
    {{- with $bucket.serviceAccount }}
    serviceAccountName: {{ quote . }}
    {{- end }}
    {{- include "quorate.pod" .root | nindent 4 }}
      {{- range $name, $source := $files }}
      - name: {{ $name }}
        {{- toYaml $source | nindent 8 }}
      {{- end }}
      {{- with $claim }}
      - name: files
        persistentVolumeClaim: {claimName: {{ . }}}
      {{- end }}
    containers:
      - name: {{ .task }}
        command:
          {{- $script := .root.Files.Get (print "scripts/" .script ".sh") | replace "\r" "" }}
          {{- toYaml (.command | default (list "sh" "-c" $script)) | nindent 10 }}
        {{- with $bucket.secret }}
        envFrom: [{secretRef: {name: {{ quote . }}}}]
        {{- end }}
        {{- with $env }}
        env:
          {{- range $name, $value := . }}
          {{- /* Kubernetes expands dollar signs. */}}
          - {name: {{ $name }}, value: {{ toString $value | replace "$" "$$" | toJson }}}
          {{- end }}
        {{- end }}
        resources:
          requests: {cpu: 100m, memory: 128Mi}
          {{- with .root.Values.resources.limits }}
          limits: {{ toJson . }}
          {{- end }}
        {{- include "quorate.container" .root | nindent 8 }}
          {{- range $name, $_ := $files }}
          - {name: {{ $name }}, mountPath: /etc/quorate/{{ $name }}, readOnly: true}
          {{- end }}
          {{- if $claim }}
          - {name: files, mountPath: {{ .path | default "/backups" }}}
          {{- end }}
{{- end }}

{{/*
A whole job, with the arguments above. Optional: Helm's `hook`, the `phase` of Argo CD, and the `weight` for both.

A job cannot change. Helm replaces its hooks, so all other jobs get a new name with each new spec.
*/}}
{{- define "quorate.jobObject" }}
{{- $spec := include "quorate.job" . }}
{{- $name := printf "%s-%s" (include "quorate.name" .root) .task }}
{{- $isOnline := include "quorate.isOnline" .root }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ if and .hook $isOnline }}{{ $name }}{{ else }}{{ trunc 56 $name }}-{{ sha256sum $spec | trunc 6 }}{{ end }}
  namespace: {{ .root.Release.Namespace | quote }}
  {{- if .hook }}
  annotations:
    helm.sh/hook: {{ .hook }}
    helm.sh/hook-weight: {{ .weight | default 0 | quote }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
    {{- with .phase }}
    argocd.argoproj.io/hook: {{ . }}
    {{- end }}
  {{- end }}
spec:
  {{- if and .hook (not $isOnline) }}
  # Otherwise `kubectl apply` would never run this spec again.
  ttlSecondsAfterFinished: 600
  {{- end }}
  {{- nindent 2 $spec }}
{{- end }}

{{/* The place of the scheduled backups, as JSON. */}}
{{- define "quorate.backups" -}}
{{- $claim := .Values.backup.claim | default (printf "%s-backups" (include "quorate.name" .)) }}
{{- ternary (dict "claim" $claim) (dict "url" .Values.backup.url) (empty .Values.backup.url) | toJson }}
{{- end }}

{{- define "quorate.backupJob" -}}
{{- $job := dict "root" . "task" "backup" "script" "backup" "env" (dict "KEEP" (int .Values.backup.keep)) }}
{{- include "quorate.job" (set $job "backups" (include "quorate.backups" . | fromJson)) }}
{{- end }}
