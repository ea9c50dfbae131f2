{{/* Refuses combinations of values that the schema cannot detect. Included by core/statefulset.yaml. */}}
{{- define "sidelock.check" -}}
{{- if and (gt (int .Values.core.replicas) 1) (not .Values.core.persistence.enabled) -}}
{{- fail "core.persistence.enabled must be true with more than one node: a node that restarts without its data has to be replaced by hand" -}}
{{- end -}}
{{- if and .Values.tokens.enabled (not .Values.tls.enabled) -}}
{{- fail "tokens.enabled needs tls.enabled: in plaintext, anybody on the network can copy a token" -}}
{{- end -}}
{{- if and .Values.rules (not .Values.tls.enabled) -}}
{{- fail "rules need tls.enabled: without TLS, sidecars have no identity" -}}
{{- end -}}
{{- if and .Values.policies (not .Values.keeper.enabled) -}}
{{- fail "policies need keeper.enabled: a job with the keeper's permissions sets them. Or use `sidelock policies apply`" -}}
{{- end -}}
{{- if and .Values.fleet.join (not (and .Values.fleet.name .Values.keeper.enabled .Values.tls.enabled)) -}}
{{- fail "fleet.join needs fleet.name, keeper.enabled and tls.enabled. Both Sidelock clusters must trust the same CA" -}}
{{- end -}}
{{- if and (or .Values.backup.enabled .Values.drill.enabled) (not .Values.tls.enabled) -}}
{{- fail "backup.enabled and drill.enabled need tls.enabled: without TLS, a node accepts these commands only from its own machine" -}}
{{- end -}}
{{- if .Values.tokens.enabled -}}
{{- if and (eq .Values.tokens.source "cluster") (not .Values.keeper.enabled) -}}
{{- fail "tokens.source=cluster needs keeper.enabled: the keeper fetches the keys" -}}
{{- end -}}
{{- if eq .Values.tokens.source "values" -}}
{{- $_ := required "tokens.issuer is required with tokens.source=values. To get it, run `kubectl get --raw /.well-known/openid-configuration`" .Values.tokens.issuer -}}
{{- $_ := required "tokens.jwks is required with tokens.source=values. To get it, run `kubectl get --raw /openid/v1/jwks`" .Values.tokens.jwks -}}
{{- end -}}
{{- if eq .Values.tokens.source "discovery" -}}
{{- $_ := required "tokens.issuer is required with tokens.source=discovery. To get it, run `kubectl get --raw /.well-known/openid-configuration`" .Values.tokens.issuer -}}
{{- end -}}
{{- if eq .Values.tokens.source "configMap" -}}
{{- $_ := required "tokens.configMap is required with tokens.source=configMap" .Values.tokens.configMap -}}
{{- end -}}
{{- end -}}
{{- if eq .Values.tls.source "secret" -}}
{{- if .Values.tls.enabled -}}
{{- $_ := required "tls.secret.core is required with tls.source=secret" .Values.tls.secret.core -}}
{{- $_ := required "tls.secret.identity is required with tls.source=secret: without it, nobody may change the Sidelock cluster" .Values.tls.secret.identity -}}
{{- end -}}
{{- if .Values.injector.enabled -}}
{{- $_ := required "tls.secret.injector is required with tls.source=secret" .Values.tls.secret.injector -}}
{{- $_ := required "tls.secret.injectorCa is required with tls.source=secret" .Values.tls.secret.injectorCa -}}
{{- end -}}
{{- end -}}
{{- if ge (int .Values.tls.selfSigned.renewDays) (int .Values.tls.selfSigned.days) -}}
{{- fail "tls.selfSigned.renewDays must be less than tls.selfSigned.days. Otherwise every upgrade creates new certificates" -}}
{{- end -}}
{{- end -}}
