{{- /* These share a file, because the secrets of users need an authority that may be created here. */}}
{{- $name := include "quorate.name" . }}
{{- $trusted := include "quorate.knownAuthority" . }}
{{- if eq (include "quorate.authority" .) "chart" }}
{{- $secret := include "quorate.secret" . }}
{{- $first := (lookup "v1" "Secret" .Release.Namespace (printf "%s-certificates" $name)).data }}
{{- $signer := (lookup "v1" "Secret" .Release.Namespace (printf "%s-signer" $name)).data }}
{{- $own := (lookup "v1" "Secret" .Release.Namespace $secret).data }}
{{- if not $own }}
{{- if and $first (not $signer) }}
{{- fail (printf "the certificate lacks a host of `tls`, and the key of its authority is not in the secret %s-signer; follow \"Change the authority\" in docs/deployment.md" $name) }}
{{- end }}
{{- if not $signer }}
{{- $new := genCA (printf "%s authority" $name) 3650 }}
{{- $signer = dict "ca.crt" (b64enc $new.Cert) "ca.key" (b64enc $new.Key) }}
{{- end }}
{{- $trusted = get $signer "ca.crt" }}
{{- $authority := buildCustomCert $trusted (get $signer "ca.key") }}
{{- $hosts := include "quorate.hosts" . | fromJsonArray }}
{{- $signed := genSignedCert "node.quorate.internal" (list "127.0.0.1" "::1") $hosts 3650 $authority }}
{{- $own = dict "ca.crt" $trusted "tls.crt" (b64enc $signed.Cert) "tls.key" (b64enc $signed.Key) }}
{{- end }}
{{- range $object, $data := dict $secret $own (printf "%s-signer" $name) $signer }}
{{- if $data }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $object }}
  namespace: {{ $.Release.Namespace | quote }}
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
# A tool that cannot look up the secret must fail, instead of replacing the authority.
immutable: true
data: {{ toJson $data }}
{{- end }}
{{- end }}
{{- end }}
{{- /*
A rollback applies the objects of its revision again, but not its upgrade hooks. So the secrets of users are hooks, and
an earlier token never comes back. Helm replaces a hook by deleting it, so only a changed secret is rendered.
*/}}
{{- $isOnline := include "quorate.isOnline" . }}
{{- $users := include "quorate.users" . | fromJson }}
{{- $present := dict }}
{{- range (lookup "v1" "Secret" .Release.Namespace "").items }}
{{- $user := trimPrefix (printf "%s-user-" $name) .metadata.name }}
{{- $isOurs := eq (dig "metadata" "annotations" "quorate/user-of" "" .) $name }}
{{- if and (ne $user .metadata.name) (or $isOurs (hasKey $users $user)) }}{{ $_ := set $present $user . }}{{ end }}
{{- end }}
{{- range $user := keys $users $present | uniq | sortAlpha }}
{{- $old := get $present $user | default dict }}
{{- $state := ternary "declared" "removed" (hasKey $users $user) }}
{{- $oldState := dig "metadata" "annotations" "quorate/state" "" $old }}
{{- $data := dict "QUORATE_ENDPOINTS" (printf "%s.%s.svc:7101" $name $.Release.Namespace | b64enc) }}
{{- $_ := set $data "QUORATE_CERTIFICATES" (b64enc "/var/run/quorate/ca.crt") }}
{{- $_ = set $data "QUORATE_TOKEN_FILE" (b64enc "/var/run/quorate/token") }}
{{- with $trusted }}{{ $_ = set $data "ca.crt" . }}{{ end }}
{{- if not (and (hasKey $users $user) (get $.Values.users $user).tokenSecret) }}
{{- if not $isOnline }}
{{- fail (printf "without access to the cluster, each rendering would replace the token; set %susers.%s.tokenSecret to a secret with a `token`, or use --dry-run=server" (include "quorate.scope" $) $user) }}
{{- end }}
{{- /* A removed user gets a token that no client has, with which a rollback can add it again. */}}
{{- $kept := ternary dict $old (and (eq $state "removed") (ne $oldState "removed")) }}
{{- $_ = set $data "token" (dig "data" "token" (randAlphaNum 48 | b64enc) $kept) }}
{{- end }}
{{- $head := dict "name" (printf "%s-user-%s" $name $user) "namespace" $.Release.Namespace }}
{{- if not $isOnline }}
---
{{ toYaml (dict "apiVersion" "v1" "kind" "Secret" "metadata" $head "data" $data) }}
{{- else }}
{{- if or (ne $state $oldState) (ne (toJson $data) (toJson $old.data)) }}
{{- /* It runs after the checks. `keep` protects it from the upgrade that ends its time as an ordinary object. */}}
{{- $marks := dict "helm.sh/hook" "pre-install,pre-upgrade" "helm.sh/hook-weight" "9" "helm.sh/resource-policy" "keep" }}
{{- $marks = merge $marks (dict "quorate/user-of" $name "quorate/state" $state) }}
---
{{ toYaml (dict "apiVersion" "v1" "kind" "Secret" "metadata" (merge (dict "annotations" $marks) $head) "data" $data) }}
{{- end }}
{{- $marks := dict "helm.sh/hook" "post-delete" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
---
{{ toYaml (dict "apiVersion" "v1" "kind" "Secret" "metadata" (merge (dict "annotations" $marks) $head)) }}
{{- end }}
{{- end }}
