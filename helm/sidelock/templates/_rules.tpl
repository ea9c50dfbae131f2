{{/*
The access rules: yours, or by default the same as for a node without rules, which lets every authenticated sidecar read
and claim. In addition, the nodes' own identity may read and change the cluster (for the keeper, backups
and drills), and the pod of `helm test` may take its lock.
*/}}
{{- define "sidelock.rules" -}}
{{- $rules := .Values.rules | default (list (dict "identities" (list "*") "prefixes" (list "") "may" (list "read" "claim"))) -}}
{{- $nodes := include "sidelock.coreIdentity" . -}}
{{- $rules = append $rules (dict "identities" (list $nodes) "prefixes" (list "") "may" (list "read" "admin")) -}}
{{- if .Values.tests.enabled -}}
{{- $who := ternary (printf "system:serviceaccount:%s:%s" .Release.Namespace (include "sidelock.test" .)) $nodes .Values.tokens.enabled -}}
{{- $rules = append $rules (dict "identities" (list $who) "prefixes" (list "sidelock-test/") "may" (list "claim")) -}}
{{- end -}}
{{- dict "rules" $rules | toYaml -}}
{{- end -}}

{{/* The identity in the nodes' certificate. */}}
{{- define "sidelock.coreIdentity" -}}
{{- if eq .Values.tls.source "secret" -}}
{{ .Values.tls.secret.identity }}
{{- else -}}
{{ include "sidelock.core" . }}
{{- end -}}
{{- end -}}
