{{- $name := include "quorate.name" . }}
{{- $hosts := concat (list "node.quorate.internal" "localhost") (.Values.tls.hosts | default list) }}
{{- range list $name (printf "%s-client" $name) (printf "*.%s" $name) }}
{{- $host := printf "%s.%s" . $.Release.Namespace }}
{{- $hosts = concat $hosts (list $host (printf "%s.svc" $host) (printf "%s.svc.%s" $host $.Values.tls.clusterDomain)) }}
{{- end }}
{{- $hosts = concat $hosts (list $name (printf "%s-client" $name)) }}
{{- if .Values.tls.certManager.enabled }}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
spec:
  secretName: {{ include "quorate.secret" . }}
  commonName: node.quorate.internal
  dnsNames: {{ toJson $hosts }}
  ipAddresses: [127.0.0.1, "::1"]
  usages: [digital signature, server auth, client auth]
  privateKey: {algorithm: ECDSA, size: 256, encoding: PKCS8}
  issuerRef: {{ .Values.tls.certManager.issuerRef | default (dict "name" $name) | toJson }}
{{- if not .Values.tls.certManager.issuerRef }}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
spec:
  ca: {secretName: {{ $name }}-authority}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-authority
  namespace: {{ .Release.Namespace | quote }}
spec:
  isCA: true
  secretName: {{ $name }}-authority
  commonName: {{ $name }} authority
  duration: 87600h
  # With a new key, nodes with old and new certificates would refuse each other.
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Never}
  issuerRef: {name: {{ $name }}-self-signed}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-self-signed
  namespace: {{ .Release.Namespace | quote }}
spec:
  selfSigned: {}
{{- end }}
{{- else if not .Values.tls.secret }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-certificates
  namespace: {{ .Release.Namespace | quote }}
  annotations:
    helm.sh/resource-policy: keep
# A tool that cannot look up the secret must fail, instead of replacing the authority.
immutable: true
{{- with lookup "v1" "Secret" .Release.Namespace (include "quorate.secret" .) }}
data: {{ toJson .data }}
{{- else }}
{{- $authority := genCA (printf "%s authority" $name) 3650 }}
{{- $own := genSignedCert "node.quorate.internal" (list "127.0.0.1" "::1") $hosts 3650 $authority }}
data:
  ca.crt: {{ b64enc $authority.Cert }}
  tls.crt: {{ b64enc $own.Cert }}
  tls.key: {{ b64enc $own.Key }}
{{- end }}
{{- end }}
