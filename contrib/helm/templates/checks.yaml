{{- /* Refuses values that would lose the majority or data, or that would be ignored. */}}
{{- $name := include "quorate.name" . }}
{{- $size := int .Values.size }}
{{- $scope := include "quorate.scope" . }}
{{- $old := dig "metadata" "annotations" dict (lookup "v1" "ConfigMap" .Release.Namespace $name) }}
{{- $hasData := lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-1" $name) }}
{{- if not (or $hasData .Release.IsUpgrade) }}{{ $old = dict }}{{ end }}
{{- $nodes := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $replicas := dig "spec" "replicas" 0 $nodes }}
{{- $next := printf "data-%s-%d" $name (add1 $size) }}
{{- if or (lt $size (int $replicas)) (lookup "v1" "PersistentVolumeClaim" .Release.Namespace $next) }}
{{- fail (printf "size is %d, but the cluster has more voters; keep its size, or restore into a new release" $size) }}
{{- end }}
{{- range $key, $value := dict "shards" (toString .Values.shards) "clusterId" (include "quorate.clusterId" .) }}
{{- $before := get $old (printf "quorate/%s" $key) }}
{{- if and $before (ne $before $value) }}
{{- fail (printf "%s is fixed at %s; to change it, restore a backup into a new release" $key $before) }}
{{- end }}
{{- end }}
{{- $tls := get $old "quorate/tls" }}
{{- $isNew := and $tls (ne $tls (include "quorate.authority" .)) }}
{{- if and $tls .Values.tls.secret }}
{{- $before := dig "data" "ca.crt" "" (lookup "v1" "Secret" .Release.Namespace (get $old "quorate/secret")) | b64dec | nospace }}
{{- $after := dig "data" "ca.crt" "" (lookup "v1" "Secret" .Release.Namespace .Values.tls.secret) | b64dec | nospace }}
{{- $isNew = not (or (contains $before $after) (contains $after $before)) }}
{{- end }}
{{- if and $isNew .Release.IsUpgrade }}
{{- fail "a new authority would cut off each restarted node; keep `tls`, or follow \"Change the authority\" in docs/deployment.md" }}
{{- end }}
{{- if and .Values.tls.secret .Values.tls.certManager.enabled }}
{{- fail "set either tls.secret or tls.certManager.enabled" }}
{{- end }}
{{- range $table := list "backup" "archive" "restore" }}
{{- with get $.Values $table }}
{{- if and .claim .url }}{{ fail (printf "set either %s%s.claim or %s%s.url" $scope $table $scope $table) }}{{ end }}
{{- end }}
{{- end }}
{{- if ne (empty .Values.restore.file) (empty (or .Values.restore.claim .Values.restore.url)) }}
{{- fail "set both restore.file and restore.claim, or restore.file and restore.url" }}
{{- end }}
{{- if and .Values.restore.file (ne .Values.restore.file (get $old "quorate/restore")) (or $old $hasData) }}
{{- /* A restore that has failed, as `latest` does when it asks for a choice, can be repeated with another file. */}}
{{- $hasFailed := false }}
{{- range (lookup "batch/v1" "Job" .Release.Namespace "").items }}
{{- if eq (dig "spec" "template" "metadata" "labels" "app.kubernetes.io/name" "" .) (printf "%s-restore" $name) }}
{{- $hasFailed = and (dig "status" "failed" 0 .) (not (dig "status" "succeeded" 0 .)) }}
{{- end }}
{{- end }}
{{- if not $hasFailed }}
{{- fail "a restore needs a new cluster; install it under a name that has no release and no data claims" }}
{{- end }}
{{- end }}
{{- /* The pods of backups would wait for it without an error. A parent chart may create it in this release. */}}
{{- $needsBucket := or (and .Values.backup.enabled .Values.backup.url) (and (.Values.archive).enabled .Values.archive.url) (and .Values.restore.url (not $hasData)) }}
{{- with and $needsBucket .Chart.IsRoot (include "quorate.isOnline" .) (include "quorate.hasChecks" .) (.Values.bucket).secret }}
{{- if not (lookup "v1" "Secret" $.Release.Namespace .) }}
{{- fail (printf "the secret %s does not exist; create it, or correct bucket.secret" .) }}
{{- end }}
{{- end }}
{{- if gt (int .Values.recover.node) $size }}
{{- fail "recover.node must be the number of a pod" }}
{{- end }}
{{- if not (and (regexMatch "^[a-z][-a-z0-9]{0,44}$" $name) (kindIs "string" (fromYaml (print "it: " $name)).it)) }}
{{- fail "the name must be up to 45 letters, digits and dashes, begin with a letter, and not be a word such as `no`" }}
{{- end }}
{{- $labels := merge dict (.Values.podLabels | default dict) ((.Values.jobPods).labels | default dict) }}
{{- if pick $labels "app.kubernetes.io/name" "app.kubernetes.io/part-of" }}
{{- fail "podLabels and jobPods.labels must not set app.kubernetes.io/name or part-of, by which the chart selects its pods" }}
{{- end }}
{{- $storage := get $old "quorate/storage" }}
{{- if and .Release.IsUpgrade $storage (ne $storage (toJson .Values.storage)) }}
{{- fail (printf "Kubernetes has fixed storage at %s; to grow the volumes, edit their claims" $storage) }}
{{- end }}
{{- if hasKey (include "quorate.users" . | fromJson) "admin" }}
{{- fail "the cluster creates the user `admin` itself; choose another name in `users`" }}
{{- end }}
{{- range $user, $_ := include "quorate.users" . | fromJson }}
{{- with (get $.Values.users $user).tokenSecret }}
{{- if eq . (printf "%s-user-%s" $name $user) }}
{{- fail (printf "the chart writes the secret %s itself; copy its `token` to a secret with another name" .) }}
{{- end }}
{{- /* A parent chart may create the secret in this release. */}}
{{- if and $.Chart.IsRoot (include "quorate.isOnline" $) (include "quorate.hasChecks" $) }}
{{- if lt (dig "data" "token" "" (lookup "v1" "Secret" $.Release.Namespace .) | b64dec | trim | len) 32 }}
{{- fail (printf "the secret %s must exist, and have a `token` of at least 32 random letters and digits" .) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- /* A hook asks the nodes themselves. This answers sooner, and can name the pods. */}}
{{- $checksum := dig "metadata" "annotations" "quorate/values-checksum" "" $nodes }}
{{- if and (include "quorate.needsHealth" .) (ne $checksum (include "quorate.valuesChecksum" .)) }}
{{- $down := list }}
{{- range until (int $replicas) }}
{{- $pod := printf "%s-%d" $name (add1 .) }}
{{- $isReady := false }}
{{- range dig "status" "conditions" list (lookup "v1" "Pod" $.Release.Namespace $pod) }}
{{- if and (eq .type "Ready") (eq .status "True") }}{{ $isReady = true }}{{ end }}
{{- end }}
{{- if not $isReady }}{{ $down = append $down $pod }}{{ end }}
{{- end }}
{{- /* Kubernetes replaces the last pod first, and waits until it is ready. */}}
{{- $others := without $down (printf "%s-%d" $name (int $replicas)) }}
{{- if and $others (ge (len $down) (div $replicas 2)) }}
{{- $pods := join " " $down }}
{{- fail (printf "the cluster cannot spare a node, because these pods are not ready: %s. Repair them first. If this upgrade is the cure, repeat it with `--set %schecks.allowUnhealthy=%d`, which may interrupt the service. While it runs, `kubectl -n %s delete pod %s` replaces these pods at once, and keeps their data" $pods $scope .Release.Revision .Release.Namespace $pods) }}
{{- end }}
{{- end }}
