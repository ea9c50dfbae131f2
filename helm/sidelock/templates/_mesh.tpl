{{/*
The chart's pods stay out of service meshes, also in a namespace that belongs to one. Sidecars and the API server call them
from outside the mesh, so a proxy that demands the mesh's certificates would refuse both. A proxy that is an ordinary
container would also keep a job from completing.
*/}}

{{/* As JSON: dict "root" $ "component" "core". Ambient mode has no proxy in the pod, so all but the injector can join it. */}}
{{- define "sidelock.meshLabels" -}}
{{- $isAmbient := and (.root.Values.mesh).ambient (ne .component "injector") | empty | not -}}
{{- dict
  "sidecar.istio.io/inject" "false"
  "istio.io/dataplane-mode" ($isAmbient | ternary "ambient" "none")
  "kuma.io/sidecar-injection" "disabled"
  | toJson
-}}
{{- end -}}

{{/* The annotations of a pod, from a list of maps. Later ones win. */}}
{{- define "sidelock.podAnnotations" -}}
{{- $annotations := dict "linkerd.io/inject" "disabled" -}}
{{- range compact . -}}
{{- $annotations = mergeOverwrite $annotations . -}}
{{- end -}}
{{- toYaml $annotations -}}
{{- end -}}
