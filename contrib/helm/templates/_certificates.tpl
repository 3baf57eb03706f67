{{/* The DNS names of the certificate, as JSON. */}}
{{- define "quorate.hosts" -}}
{{- $name := include "quorate.name" . }}
{{- $hosts := concat (list "node.quorate.internal" "localhost") (.Values.tls.hosts | default list) }}
{{- range list $name (printf "%s-client" $name) (printf "*.%s" $name) }}
{{- $host := printf "%s.%s" . $.Release.Namespace }}
{{- $hosts = concat $hosts (list $host (printf "%s.svc" $host) (printf "%s.svc.%s" $host $.Values.tls.clusterDomain)) }}
{{- end }}
{{- $hosts = concat $hosts (list $name (printf "%s-client" $name)) }}
{{- toJson $hosts }}
{{- end }}

{{/* The secret of the nodes. The chart's first certificate serves as long as it has all hosts. */}}
{{- define "quorate.secret" -}}
{{- $first := printf "%s-certificates" (include "quorate.name" .) }}
{{- $secret := .Values.tls.secret | default $first }}
{{- if eq (include "quorate.authority" .) "chart" }}
{{- with dig "data" "tls.crt" "" (lookup "v1" "Secret" .Release.Namespace $first) }}
{{- $der := index (b64dec . | splitList "-----") 2 | nospace | b64dec | printf "%x" }}
{{- $hosts := include "quorate.hosts" $ }}
{{- range fromJsonArray $hosts }}
{{- /* Templates cannot parse a certificate. In DER, a DNS name follows the tag 82 and its length. */}}
{{- if not (regexMatch (printf "82(81)?%02x%x" (len .) .) $der) }}
{{- $secret = printf "%s-%s" $first (sha256sum (print $hosts $der) | trunc 6) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- $secret }}
{{- end }}

{{/* Who signs the certificates. */}}
{{- define "quorate.authority" -}}
{{- with .Values.tls }}
{{- if .secret }}secret{{ else if .certManager.enabled }}cert-manager/{{ .certManager.issuerRef.name | default "" }}{{ else }}chart{{ end }}
{{- end }}
{{- end }}

{{/* The ca.crt of the nodes in base64, if their secret exists. */}}
{{- define "quorate.knownAuthority" -}}
{{ dig "data" "ca.crt" "" (lookup "v1" "Secret" .Release.Namespace (include "quorate.secret" .)) }}
{{- end }}
