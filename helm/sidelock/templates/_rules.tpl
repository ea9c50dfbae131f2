{{/*
The access rules for apps and people, as JSON. The default is the same as for a node without rules: every authenticated sidecar
may read and claim. It has to stay so, because `helm template` cannot tell an upgrade from an installation.
*/}}
{{- define "sidelock.appRules" -}}
{{- $rules := .Values.rules | default list -}}
{{- $pods := dict "identities" (list "system:serviceaccount:*" "spiffe://*") "may" (list "read" "claim") -}}
{{- with .Values.sharedPrefixes }}{{ $_ := set $pods "prefixes" . }}{{ end -}}
{{- if .Values.ownNamespace -}}
{{- $rules = append $rules (set $pods "own_namespace" true) -}}
{{- else if not $rules -}}
{{- $rules = list (dict "identities" (list "*") "prefixes" (list "") "may" (list "read" "claim")) -}}
{{- /* Allows nothing more, but keeps the nodes from reporting shared locks as ones that `ownNamespace` would deny. */ -}}
{{- if .Values.sharedPrefixes }}{{ $rules = append $rules $pods }}{{ end -}}
{{- end -}}
{{- concat $rules (.Values.extraRules | default list) | toJson -}}
{{- end -}}

{{/*
All access rules. The nodes' own identity may read and change the cluster (for the keeper, backups and drills), and the pod of
`helm test` may take its lock.
*/}}
{{- define "sidelock.rules" -}}
{{- $rules := include "sidelock.appRules" . | fromJsonArray -}}
{{- include "sidelock.checkRules" (dict "root" . "rules" $rules) -}}
{{- $nodes := include "sidelock.coreIdentity" . -}}
{{- $rules = append $rules (dict "identities" (list $nodes) "prefixes" (list "") "may" (list "read" "admin")) -}}
{{- if .Values.tests.enabled -}}
{{- $who := ternary (printf "system:serviceaccount:%s:%s" .Release.Namespace (include "sidelock.test" .)) $nodes .Values.tokens.enabled -}}
{{- $rules = append $rules (dict "identities" (list $who) "prefixes" (list "sidelock-test/") "may" (list "claim")) -}}
{{- end -}}
{{- dict "rules" $rules | toYaml -}}
{{- end -}}

{{/* Refuses rules under which no app gets a lock, or no node starts. */}}
{{- define "sidelock.checkRules" -}}
{{- $tag := .root.Values.image.tag | default "" -}}
{{- $anyClaims := false -}}
{{- range .rules -}}
{{- $anyClaims = or $anyClaims (has "claim" .may) -}}
{{- if and (hasKey . "own_namespace") (regexMatch "^v?0\\.[0-3]($|[^0-9])" $tag) -}}
{{- fail (printf "ownNamespace and own_namespace need nodes of 0.4.0 or newer, but image.tag is %s" $tag) -}}
{{- end -}}
{{- end -}}
{{- if not $anyClaims -}}
{{- fail "rules replaces the default rule, and gives nobody the right claim, so no app would get a lock. To add a rule, put it into extraRules" -}}
{{- end -}}
{{- end -}}

{{/* The identity in the nodes' certificate. */}}
{{- define "sidelock.coreIdentity" -}}
{{- if eq .Values.tls.source "secret" -}}
{{ .Values.tls.secret.identity }}
{{- else -}}
{{ include "sidelock.core" . }}
{{- end -}}
{{- end -}}
