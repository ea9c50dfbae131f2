{{/* The names PREFIX-0 to PREFIX-8, one for each possible node, as a JSON array: dict "root" $ "prefix" TEXT. */}}
{{- define "sidelock.namesOfNodes" -}}
{{- $names := list -}}
{{- range until (include "sidelock.nodesMax" .root | int) -}}
{{- $names = append $names (printf "%s-%d" $.prefix .) -}}
{{- end -}}
{{- toJson $names -}}
{{- end -}}

{{/*
The keeper's permissions in its namespace: dict "root" $ "command" "run" (or "prepare"). All are limited to names, except
those to list pods and to create objects, which RBAC cannot limit.
*/}}
{{- define "sidelock.keeperRules" -}}
{{- $root := .root -}}
{{- $core := include "sidelock.core" $root -}}
{{- $persistence := $root.Values.core.persistence -}}
{{- $guards := include "sidelock.notFalse" $root.Values.keeper.guardRollouts -}}
- apiGroups: [apps]
  resources: [statefulsets]
  resourceNames: [{{ $core }}]
  verbs: [get, list, watch{{ if $guards }}, patch{{ end }}]
- apiGroups: [""]
  resources: [pods]
  verbs: [list, watch]
{{- if $guards }}
- apiGroups: [""]
  resources: [pods]
  resourceNames: {{ include "sidelock.namesOfNodes" (dict "root" $root "prefix" $core) }}
  verbs: [delete]
{{- end }}
{{- if and (eq .command "run") $persistence.enabled }}
{{- $claims := include "sidelock.namesOfNodes" (dict "root" $root "prefix" (printf "data-%s" $core)) }}
- apiGroups: [""]
  resources: [persistentvolumeclaims]
  resourceNames: {{ $claims }}
  verbs: [get, patch]
{{- if $persistence.deleteRemoved }}
# The first node is never removed.
- apiGroups: [""]
  resources: [persistentvolumeclaims]
  resourceNames: {{ fromJsonArray $claims | rest | toJson }}
  verbs: [delete]
{{- end }}
{{- end }}
{{- if include "sidelock.keeperFetchesTokens" $root }}
- apiGroups: [""]
  resources: [configmaps]
  verbs: [create]
- apiGroups: [""]
  resources: [configmaps]
  resourceNames: [{{ include "sidelock.tokensConfigMap" $root }}]
  verbs: [get, patch]
{{- if eq .command "run" }}
# After a change of an annotation, the kubelet gives a node the new keys at once.
- apiGroups: [""]
  resources: [pods]
  resourceNames: {{ include "sidelock.namesOfNodes" (dict "root" $root "prefix" $core) }}
  verbs: [patch]
{{- end }}
{{- end }}
{{- if include "sidelock.keeperIssuesCertificates" $root }}
- apiGroups: [""]
  resources: [secrets]
  verbs: [create]
- apiGroups: [""]
  resources: [secrets]
  resourceNames:
    - {{ include "sidelock.caSecret" $root }}
    {{- range include "sidelock.wantedCertificates" $root | fromJsonArray }}
    - {{ .secret }}
    {{- end }}
  verbs: [get, patch]
{{- end }}
{{- end -}}
