{{- /* Refuses values that would lose the majority or data, or that would be ignored. */}}
{{- $name := include "quorate.name" . }}
{{- $size := int .Values.size }}
{{- $old := dig "metadata" "annotations" dict (lookup "v1" "ConfigMap" .Release.Namespace $name) }}
{{- $next := printf "data-%s-%d" $name (add1 $size) }}
{{- if or (lt $size (int (get $old "quorate/size"))) (lookup "v1" "PersistentVolumeClaim" .Release.Namespace $next) }}
{{- fail (printf "size is %d, but the cluster has more voters; keep its size, or restore into a new release" $size) }}
{{- end }}
{{- range $key, $value := dict "shards" (toString .Values.shards) "clusterId" (include "quorate.clusterId" .) }}
{{- $before := get $old (printf "quorate/%s" $key) }}
{{- if and $before (ne $before $value) }}
{{- fail (printf "%s is fixed at %s; to change it, restore a backup into a new release" $key $before) }}
{{- end }}
{{- end }}
{{- $tls := get $old "quorate/tls" }}
{{- if and $tls (not .Values.tls.secret) (ne $tls (include "quorate.authority" .)) }}
{{- fail "a new authority would cut off each restarted node; keep `tls`, or use a tls.secret that has both authorities" }}
{{- end }}
{{- if and .Values.tls.secret .Values.tls.certManager.enabled }}
{{- fail "set either tls.secret or tls.certManager.enabled" }}
{{- end }}
{{- if ne (empty .Values.restore.file) (empty .Values.restore.claim) }}
{{- fail "set both restore.file and restore.claim" }}
{{- end }}
{{- if and .Values.restore.file (ne .Values.restore.file (get $old "quorate/restore")) }}
{{- if or $old (lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-1" $name)) }}
{{- fail "a restore needs a new cluster; install it under a name that has no release and no data claims" }}
{{- end }}
{{- end }}
{{- if gt (int .Values.recover.node) $size }}
{{- fail "recover.node must be the number of a pod" }}
{{- end }}
{{- if gt (len $name) 45 }}
{{- fail "the name of the release may have at most 45 characters" }}
{{- end }}
{{- if regexMatch `(?m)^\s*\[+\s*(cluster|listen|node|security|http|log|etcd|restore)\b` .Values.config }}
{{- fail "config must not have the tables that the chart writes: cluster, listen, node, security, http, log, etcd, restore" }}
{{- end }}
