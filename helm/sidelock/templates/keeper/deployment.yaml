{{- /* The keeper. One is enough, but two would do no harm. */ -}}
{{- if .Values.keeper.enabled }}
{{- $name := include "sidelock.keeper" . }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "sidelock.labels" (dict "root" . "component" "keeper") | nindent 4 }}
spec:
  replicas: 1
  strategy:
    type: Recreate
  selector:
    matchLabels:
      {{- include "sidelock.selector" (dict "root" . "component" "keeper") | nindent 6 }}
  template:
    {{- $args := include "sidelock.keeperKubernetesArgs" (dict "root" . "command" "run") | fromJsonArray }}
    {{- include "sidelock.keeperPod" (dict "root" . "component" "keeper" "account" $name "args" $args) | nindent 4 }}
{{- end }}
