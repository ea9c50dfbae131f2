{{- /* The keys that verify tokens, for tokens.source=values. With tokens.source=cluster, the keeper creates this config map. */ -}}
{{- if and .Values.tokens.enabled (eq .Values.tokens.source "values") }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "sidelock.tokensConfigMap" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "sidelock.labels" (dict "root" . "component" "core") | nindent 4 }}
data:
  issuer: {{ .Values.tokens.issuer | quote }}
  {{- /* Nodes read the variable with the issuer only at their start, but follow this file. */}}
  {{- $set := fromJson .Values.tokens.jwks }}
  {{- if hasKey $set "keys" }}
  jwks.json: {{ set $set "issuers" (prepend ($set.issuers | default list) .Values.tokens.issuer | uniq) | toJson | quote }}
  {{- else }}
  jwks.json: {{ .Values.tokens.jwks | quote }}
  {{- end }}
{{- end }}
