{{/* On which machines the chart's pods run. */}}

{{/*
The fields of a pod for the scheduler: dict "root" $ "component" "core" "values" .Values.core. Each of the values may be absent.
*/}}
{{- define "sidelock.placement" -}}
{{- $fields := dict
  "nodeSelector" (merge (dict) (.values.nodeSelector | default dict) (dict "kubernetes.io/os" "linux"))
  "affinity" (include "sidelock.affinity" . | fromJson)
  "topologySpreadConstraints" (include "sidelock.topologySpread" . | fromJsonArray)
  "tolerations" .values.tolerations
  "priorityClassName" .values.priorityClassName
-}}
{{- range $name, $value := $fields -}}
{{- if not $value -}}{{- $_ := unset $fields $name -}}{{- end -}}
{{- end -}}
{{- toYaml $fields -}}
{{- end -}}

{{/* The value `affinity`, plus the term that `antiAffinity` stands for, as JSON. */}}
{{- define "sidelock.affinity" -}}
{{- $affinity := .values.affinity | default dict | deepCopy -}}
{{- $how := .values.antiAffinity | default "none" -}}
{{- if ne $how "none" -}}
{{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (include "sidelock.selector" . | fromYaml)) -}}
{{- if eq $how "preferred" -}}
{{- $term = dict "weight" 100 "podAffinityTerm" $term -}}
{{- end -}}
{{- $anti := $affinity.podAntiAffinity | default dict -}}
{{- $key := printf "%sDuringSchedulingIgnoredDuringExecution" $how -}}
{{- $_ := set $affinity "podAntiAffinity" (set $anti $key (append (get $anti $key | default list) $term)) -}}
{{- end -}}
{{- toJson $affinity -}}
{{- end -}}

{{/* As a JSON array. A constraint without a selector counts the pods of the component. */}}
{{- define "sidelock.topologySpread" -}}
{{- $own := dict "matchLabels" (include "sidelock.selector" . | fromYaml) -}}
{{- $constraints := list -}}
{{- range .values.topologySpread -}}
{{- $constraints = append $constraints (set (deepCopy .) "labelSelector" (dig "labelSelector" $own .)) -}}
{{- end -}}
{{- toJson $constraints -}}
{{- end -}}

{{/* The values that put a job on the machines for nodes, as JSON. The nodes' affinity to other pods does not apply to jobs. */}}
{{- define "sidelock.nodeMachines" -}}
{{- $core := .Values.core -}}
{{- set (pick $core "nodeSelector" "tolerations") "affinity" (pick ($core.affinity | default dict) "nodeAffinity") | toJson -}}
{{- end -}}
