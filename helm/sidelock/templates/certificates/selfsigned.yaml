{{- /* The secrets with Helm's certificates. No pod mounts the CA's key. */ -}}
{{- if eq (include "sidelock.certificateSource" .) "selfSigned" }}
{{- include "sidelock.loadCa" . }}
apiVersion: v1
kind: Secret
type: Opaque
metadata:
  name: {{ include "sidelock.caSecret" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "sidelock.labels" (dict "root" . "component" "certificates") | nindent 4 }}
  {{- with include "sidelock.caAnnotations" . }}
  {{- . | nindent 2 }}
  {{- end }}
data:
  ca.crt: {{ .sidelockCa.Cert | b64enc }}
  ca.key: {{ .sidelockCa.Key | b64enc }}
{{- range include "sidelock.wantedCertificates" . | fromJsonArray }}
{{- $certificate := include "sidelock.certificate" (dict "root" $ "ca" $.sidelockCa "name" .name "dns" .dns "ips" .ips) | fromJson }}
---
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  name: {{ .secret }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "sidelock.labels" (dict "root" $ "component" .component) | nindent 4 }}
  annotations:
    sidelock.dev/certificate-id: {{ $certificate.id | quote }}
    sidelock.dev/valid-until: {{ $certificate.until | quote }}
data:
  tls.crt: {{ $certificate.cert }}
  tls.key: {{ $certificate.key }}
  ca.crt: {{ $.sidelockCa.Cert | b64enc }}
{{- end }}
{{- end }}
