{{/* The injector's variables, as a JSON array. They are not flags, because an injector of an earlier release refuses unknown flags. */}}
{{- define "sidelock.injectorEnv" -}}
{{- $variables := dict -}}
{{- with .Values.injector.log -}}
{{- $_ := set $variables "SIDELOCK_LOG" . -}}
{{- end -}}
{{- $resources := .Values.injector.sidecarResources | default dict -}}
{{- range $name := list "cpu" "memory" -}}
{{- $amounts := dict "REQUEST" (dig "requests" $name "" $resources) "LIMIT" (dig "limits" $name "" $resources) -}}
{{- $range := eq $name "cpu" | ternary (list "1m" "64") (list "16Mi" "64Gi") -}}
{{- range $kind, $amount := $amounts -}}
{{- if $amount -}}
{{- $value := include "sidelock.bytes" $amount | float64 -}}
{{- if or (lt $value (include "sidelock.bytes" (first $range) | float64)) (gt $value (include "sidelock.bytes" (last $range) | float64)) -}}
{{- fail (printf "injector.sidecarResources: %s must be from %s to %s" $name (first $range) (last $range)) -}}
{{- end -}}
{{- $_ := set $variables (printf "SIDELOCK_SIDECAR_%s_%s" (upper $name) $kind) (include "sidelock.quantity" $amount) -}}
{{- end -}}
{{- end -}}
{{- if and $amounts.REQUEST $amounts.LIMIT (gt (include "sidelock.bytes" $amounts.REQUEST | float64) (include "sidelock.bytes" $amounts.LIMIT | float64)) -}}
{{- fail (printf "injector.sidecarResources: the request of %s is above its limit" $name) -}}
{{- end -}}
{{- end -}}
{{- if and .Values.networkPolicy.enabled (not (contains "\"ipBlock\"" (toJson .Values.networkPolicy.sidecars))) -}}
{{- $_ := set $variables "SIDELOCK_HOST_NETWORK_BLOCKED" "true" -}}
{{- end -}}
{{- $env := list -}}
{{- range $name, $value := $variables -}}
{{- $env = append $env (dict "name" $name "value" $value) -}}
{{- end -}}
{{- toJson $env -}}
{{- end -}}
