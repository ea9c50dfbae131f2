{{- /* Certificates from cert-manager, signed by your issuer or by a CA that the chart creates for this release. */ -}}
{{- if eq (include "sidelock.certificateSource" .) "certManager" }}
{{- $issuer := .Values.tls.certManager.issuer }}
{{- if not $issuer.name }}
{{- $issuer = dict "name" (include "sidelock.caSecret" .) "kind" "Issuer" "group" "cert-manager.io" }}
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ include "sidelock.fullname" . }}-root
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "sidelock.labels" (dict "root" . "component" "certificates") | nindent 4 }}
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ include "sidelock.caSecret" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "sidelock.labels" (dict "root" . "component" "certificates") | nindent 4 }}
  {{- /* With --enable-certificate-owner-ref, the secret would be deleted together with this object. */}}
  {{- with include "sidelock.caAnnotations" . }}
  {{- . | nindent 2 }}
  {{- end }}
spec:
  isCA: true
  commonName: {{ include "sidelock.caSecret" . }}
  secretName: {{ include "sidelock.caSecret" . }}
  # Valid for ten years, and renewed after nine: nodes and sidecars have to trust the new CA before it signs anything.
  duration: 87600h
  renewBefore: 8760h
  privateKey:
    algorithm: ECDSA
    size: 256
    # With the same key, certificates that the old CA signed stay valid under the new one.
    rotationPolicy: Never
  issuerRef:
    name: {{ include "sidelock.fullname" . }}-root
    kind: Issuer
    group: cert-manager.io
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ include "sidelock.caSecret" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "sidelock.labels" (dict "root" . "component" "certificates") | nindent 4 }}
spec:
  ca:
    secretName: {{ include "sidelock.caSecret" . }}
{{- end }}
{{- range include "sidelock.wantedCertificates" . | fromJsonArray }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ .name }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "sidelock.labels" (dict "root" $ "component" .component) | nindent 4 }}
spec:
  commonName: {{ .name }}
  secretName: {{ .secret }}
  dnsNames:
    {{- toYaml .dns | nindent 4 }}
  {{- with .ips }}
  ipAddresses:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  usages:
    {{- toYaml .usages | nindent 4 }}
  duration: {{ $.Values.tls.certManager.duration }}
  renewBefore: {{ $.Values.tls.certManager.renewBefore }}
  privateKey:
    algorithm: ECDSA
    size: 256
    rotationPolicy: Always
  issuerRef:
    name: {{ $issuer.name }}
    kind: {{ $issuer.kind }}
    group: {{ $issuer.group }}
{{- end }}
{{- end }}
