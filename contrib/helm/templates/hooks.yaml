{{- /* The jobs that can refuse a release before it changes anything. */}}
{{- $name := include "quorate.name" . }}
{{- $isOnline := include "quorate.isOnline" . }}
{{- $pending := "Helm now refuses upgrades until a rollback succeeds. To stay as you are, roll back with --no-hooks to the revision that `helm history` shows as deployed." }}
{{- if include "quorate.hasChecks" . }}
{{- /* A parent chart may create what the pods need, such as the secret of the registry. */}}
{{- $before := ternary "pre-install,pre-upgrade" "pre-upgrade" .Chart.IsRoot }}

{{- /* A pod that does not start has no log, so the name of the job is the message. */}}
{{- $image := dict "root" . "task" "image-must-start" "command" (list "quorate" "--version") "files" dict }}
{{- include "quorate.jobObject" (merge $image (dict "isCheck" true "hook" $before "phase" "PreSync" "weight" -1)) }}

{{- /* The volumes are optional, because Argo CD also runs the hook before the first installation. */}}
{{- $files := include "quorate.tokens" (dict "root" . "isCheck" true) | fromYaml }}
{{- $_ := set $files "config" (dict "configMap" (dict "name" $name "optional" true)) }}
{{- /* A certificate for new hosts does not exist yet, but has the authority of the first one. */}}
{{- $secret := .Values.tls.secret | default (printf "%s-certificates" $name) }}
{{- $_ = set $files "certificates" (dict "secret" (dict "secretName" $secret "optional" true "defaultMode" 288)) }}
{{- with .Values.etcd.clientAuthoritySecret }}
{{- $_ = set $files "clients" (dict "secret" (dict "secretName" . "optional" true)) }}
{{- end }}
{{- $config := printf "%s\n%s" (include "quorate.members" .) (include "quorate.settings" .) }}
{{- $env := dict "CONFIG" $config "OWNER" $name "USERS" (include "quorate.users" .) }}
{{- $scope := include "quorate.scope" . }}
{{- $env = merge $env (dict "VALUES" (include "quorate.valuesChecksum" .) "SCOPE" $scope) }}
{{- $override := printf "set %schecks.allowUnhealthy=%v" $scope (ternary (add1 .Release.Revision) true (not (empty $isOnline))) }}
{{- $upgrade := dict "OVERRIDE" $override "MODE" (ternary "unhealthy" "upgrade" (empty (include "quorate.needsHealth" .))) }}
{{- $job := dict "root" . "task" "check" "script" "check" "isCheck" true "hook" $before "phase" "PreSync" }}
{{- $_ = set $job "files" $files }}
{{- if and $isOnline (not (lookup "apps/v1" "StatefulSet" .Release.Namespace $name)) }}
{{- $_ = set $job "files" dict }}
{{- $hasData := lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-1" $name) }}
{{- if and .Values.restore.file (not $hasData) }}
{{- $restore := dict "root" . "task" "restore-check" "script" "restore" "isCheck" true "hook" $before "files" dict }}
{{- $_ = set $restore "env" (dict "FILE" .Values.restore.file "SCOPE" $scope "ONLY_CHECK" true) }}
{{- include "quorate.jobObject" (set $restore "backups" .Values.restore) }}
{{- end }}
{{- end }}
{{- include "quorate.jobObject" (set $job "env" (merge $upgrade $env)) }}

{{- if $isOnline }}
{{- $rollback := dict "root" . "task" "rollback-check" "script" "check" "isCheck" true "hook" "pre-rollback" }}
{{- $env = merge (dict "OVERRIDE" "add --no-hooks" "MODE" "rollback" "PENDING" $pending) $env }}
{{- include "quorate.jobObject" (merge $rollback (dict "files" $files "env" $env)) }}
{{- end }}
{{- end }}

{{- /* A rollback renders no template, so it needs a job to notice that the cluster has grown since this revision. */}}
{{- if $isOnline }}
{{- $script := printf "! grep -x 'id = %d' /etc/quorate/config/cluster.toml || ! printenv REFUSAL" (add1 .Values.size) }}
{{- $refusal := print "Nothing was changed: the cluster has grown since this revision, and cannot shrink. " $pending }}
{{- $size := dict "root" . "task" "must-not-shrink" "command" (list "sh" "-c" $script) }}
{{- include "quorate.jobObject" (merge $size (dict "isCheck" true "hook" "pre-rollback" "env" (dict "REFUSAL" $refusal))) }}
{{- end }}
