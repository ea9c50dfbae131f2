{{/* Which certificates a release needs, who issues them, and those that Helm issues. */}}

{{- define "sidelock.caSecret" -}}{{ include "sidelock.fullname" . }}-ca{{- end -}}

{{/* As a JSON array. Each has name (its common name), secret, component, dns, ips and usages. */}}
{{- define "sidelock.wantedCertificates" -}}
{{- $wanted := list -}}
{{- if .Values.tls.enabled -}}
{{- $wanted = append $wanted (dict
  "name" (include "sidelock.core" .) "secret" (include "sidelock.coreSecret" .) "component" "core"
  "dns" (include "sidelock.coreNames" . | fromJsonArray) "ips" (list "127.0.0.1" "::1")
  "usages" (list "digital signature" "server auth" "client auth")
) -}}
{{- end -}}
{{- if .Values.injector.enabled -}}
{{- $name := include "sidelock.injector" . -}}
{{- $wanted = append $wanted (dict
  "name" $name "secret" (include "sidelock.injectorSecret" .) "component" "injector"
  "dns" (include "sidelock.serviceNames" (dict "root" . "name" $name) | fromJsonArray) "ips" list
  "usages" (list "digital signature" "server auth")
) -}}
{{- end -}}
{{- toJson $wanted -}}
{{- end -}}

{{/*
Who issues them: a value of tls.source, or nothing if none is needed. Where Helm cannot look up its earlier certificates, each
rendering would have a new CA, so the keeper takes over.
*/}}
{{- define "sidelock.certificateSource" -}}
{{- if or .Values.tls.enabled .Values.injector.enabled -}}
{{- if and (eq .Values.tls.source "selfSigned") .Values.keeper.enabled (not (include "sidelock.seesCluster" .)) -}}
keeper
{{- else -}}
{{ .Values.tls.source }}
{{- end -}}
{{- end -}}
{{- end -}}

{{- define "sidelock.keeperIssuesCertificates" -}}
{{- if eq (include "sidelock.certificateSource" .) "keeper" -}}yes{{- end -}}
{{- end -}}

{{/* Annotations of the object that has the CA. Running sidecars trust only this CA, so it stays as long as the nodes' data. */}}
{{- define "sidelock.caAnnotations" -}}
{{- if .Values.core.persistence.enabled -}}
annotations:
  {{- include "sidelock.keepAnnotations" . | nindent 2 }}
{{- end -}}
{{- end -}}

{{/* Looks up Helm's CA or creates one, once, and stores it in the root context as sidelockCa. */}}
{{- define "sidelock.loadCa" -}}
{{- if not (hasKey . "sidelockCa") -}}
{{- $existing := lookup "v1" "Secret" .Release.Namespace (include "sidelock.caSecret" .) -}}
{{- if and (dig "data" "ca.crt" "" $existing) (dig "data" "ca.key" "" $existing) -}}
{{- $_ := set . "sidelockCa" (buildCustomCert (index $existing.data "ca.crt") (index $existing.data "ca.key")) -}}
{{- else -}}
{{- $_ := set . "sidelockCa" (genCA (include "sidelock.caSecret" .) (int .Values.tls.selfSigned.caDays)) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/*
An existing or new certificate, as JSON: cert and key in base64, id (a hash of CA and names), until (its expiry). An existing
one stays until its names change or it is due for renewal. Helm cannot read certificates, so annotations store id and expiry.
*/}}
{{- define "sidelock.certificate" -}}
{{- $days := int .root.Values.tls.selfSigned.days -}}
{{- $id := list .ca.Cert .name .dns .ips | toJson | sha256sum | trunc 16 -}}
{{- $now := now | unixEpoch | int64 -}}
{{- $existing := lookup "v1" "Secret" .root.Release.Namespace (printf "%s-tls" .name) -}}
{{- $until := dig "metadata" "annotations" "sidelock.dev/valid-until" "0" $existing | int64 -}}
{{- $renewalDue := add $now (mul (int .root.Values.tls.selfSigned.renewDays) 86400) -}}
{{- if and (eq $id (dig "metadata" "annotations" "sidelock.dev/certificate-id" "" $existing)) (gt $until $renewalDue) -}}
{{- dict "cert" (index $existing.data "tls.crt") "key" (index $existing.data "tls.key") "id" $id "until" (toString $until) | toJson -}}
{{- else -}}
{{- $new := genSignedCert .name .ips .dns $days .ca -}}
{{- dict "cert" ($new.Cert | b64enc) "key" ($new.Key | b64enc) "id" $id "until" (add $now (mul $days 86400) | toString) | toJson -}}
{{- end -}}
{{- end -}}

{{/* The CA that the API server needs for the webhook, in base64. Empty if cert-manager or the keeper adds it. */}}
{{- define "sidelock.caBundle" -}}
{{- if eq (include "sidelock.certificateSource" .) "selfSigned" -}}
{{- include "sidelock.loadCa" . -}}
{{- .sidelockCa.Cert | b64enc -}}
{{- else if eq .Values.tls.source "secret" -}}
{{- .Values.tls.secret.injectorCa | b64enc -}}
{{- end -}}
{{- end -}}
