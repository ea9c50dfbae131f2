{{- /* The pod of `helm test`, and its account. */ -}}
{{- if .Values.tests.enabled }}
{{- $name := include "sidelock.test" . }}
{{- $spec := include "sidelock.testPod" . }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "sidelock.labels" (dict "root" . "component" "test") | nindent 4 }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation
automountServiceAccountToken: false
---
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "sidelock.hookName" (dict "root" . "name" $name "spec" $spec) }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- $pod := dict "root" . "component" "test" }}
    {{- merge (include "sidelock.podLabels" $pod | fromYaml) (include "sidelock.labels" $pod | fromYaml) | toYaml | nindent 4 }}
  annotations:
    {{- include "sidelock.podAnnotations" list | nindent 4 }}
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  {{- $spec | nindent 2 }}
{{- end }}
