{{- /* Sets the policies. With their hash in its pod, other policies are another job. */ -}}
{{- if .Values.policies }}
{{- $name := include "sidelock.policies" . }}
{{- $hook := dict "root" . "name" $name "component" "policies" "events" (include "sidelock.afterEvents" .) }}
{{- $file := dict "policies" .Values.policies | toYaml }}
apiVersion: v1
kind: ConfigMap
{{ include "sidelock.hookInputMetadata" $hook }}
data:
  policies.yaml: |
    {{- $file | nindent 4 }}
---
{{ include "sidelock.keeperHook" (dict
  "root" . "name" $name "component" "policies" "events" $hook.events "seconds" (include "sidelock.afterSeconds" .)
  "args" (list "policies" "/etc/sidelock/policies/policies.yaml")
  "volume" (dict "configMap" (dict "name" $name)) "mountPath" "/etc/sidelock/policies"
  "annotations" (dict "sidelock.dev/policies" (sha256sum $file | trunc 16))
) }}
{{- end }}
