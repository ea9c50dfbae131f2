{{/* The differences between Helm, which sees the Kubernetes cluster, and `helm template` or Argo CD, which do not. */}}

{{/*
"yes" if `lookup` works. A list is never an empty map, even in a namespace that does not exist yet, and this one needs no
cluster-wide permission.
*/}}
{{- define "sidelock.seesCluster" -}}
{{- if not (hasKey . "sidelockSeesCluster") -}}
{{- $_ := set . "sidelockSeesCluster" (lookup "v1" "ServiceAccount" .Release.Namespace "" | empty | not) -}}
{{- end -}}
{{- if .sidelockSeesCluster -}}yes{{- end -}}
{{- end -}}

{{/*
The name of a hook's job or pod: dict "root" $ "name" NAME "spec" TEXT. Kubernetes refuses changes of both. Helm deletes the
old one first, but `kubectl apply` does not, so there another specification needs another name.
*/}}
{{- define "sidelock.hookName" -}}
{{ .name }}{{ if not (include "sidelock.seesCluster" .root) }}-{{ sha256sum .spec | trunc 8 }}{{ end }}
{{- end -}}

{{/* The size in the StatefulSet's template of volume claims, which cannot change. The keeper enlarges the claims themselves. */}}
{{- define "sidelock.initialVolumeSize" -}}
{{- $size := .Values.core.persistence.initialSize | default .Values.core.persistence.size -}}
{{- $existing := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "sidelock.core" .) -}}
{{- range dig "spec" "volumeClaimTemplates" list $existing -}}
{{- $size = .spec.resources.requests.storage -}}
{{- end -}}
{{- include "sidelock.quantity" $size -}}
{{- end -}}

{{/*
The annotations of an object that must outlive the release, or the values that created it. Argo CD ignores Helm's annotation
when it prunes. Without IgnoreExtraneous, the kept object would leave the application out of sync.
*/}}
{{- define "sidelock.keepAnnotations" -}}
helm.sh/resource-policy: keep
argocd.argoproj.io/sync-options: Prune=false,Delete=false
argocd.argoproj.io/compare-options: IgnoreExtraneous
{{- end -}}
