{{- /*
Runs before an install, an upgrade and a rollback. Fetches the token keys, without which no node starts. Then removes
the nodes that the StatefulSet is about to stop. While they still run, the cluster has a quorum for each removal. After
going from three nodes to one, it would have none. If the removal fails, Helm stops, and nothing has changed.
Last, pauses the coming rollout if a node is down.
*/ -}}
{{- if .Values.keeper.enabled }}
{{- $name := include "sidelock.hook" . }}
{{- $hook := "pre-install,pre-upgrade,pre-rollback" }}
{{- range list "ServiceAccount" "ConfigMap" "Role" "RoleBinding" }}
apiVersion: {{ has . (list "Role" "RoleBinding") | ternary "rbac.authorization.k8s.io/v1" "v1" }}
kind: {{ . }}
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "sidelock.labels" (dict "root" $ "component" "hook") | nindent 4 }}
  annotations:
    helm.sh/hook: {{ $hook }}
    helm.sh/hook-weight: "-10"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- if eq . "ServiceAccount" }}
automountServiceAccountToken: false
{{- else if eq . "ConfigMap" }}
data:
  keeper.sh: |
    {{- $.Files.Get "files/keeper.sh" | nindent 4 }}
{{- else if eq . "Role" }}
rules:
  {{- include "sidelock.keeperRules" $ | nindent 2 }}
{{- else }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name }}
subjects:
  - kind: ServiceAccount
    name: {{ $name }}
    namespace: {{ $.Release.Namespace }}
{{- end }}
---
{{- end }}
{{- $commands := list }}
{{- if include "sidelock.keeperFetchesTokens" . }}
{{- $commands = append $commands "sh /keeper/keeper.sh tokens" }}
{{- end }}
{{- $commands = append $commands (printf "sh /keeper/keeper.sh shrink %d" (int .Values.core.replicas)) }}
{{- if include "sidelock.notFalse" .Values.keeper.guardRollouts }}
{{- $commands = append $commands "sh /keeper/keeper.sh guard" }}
{{- end }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "sidelock.labels" (dict "root" . "component" "hook") | nindent 4 }}
  annotations:
    helm.sh/hook: {{ $hook }}
    helm.sh/hook-weight: "0"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  activeDeadlineSeconds: {{ int .Values.keeper.shrinkSeconds }}
  backoffLimit: 3
  template:
    metadata:
      labels:
        {{- include "sidelock.podLabels" (dict "root" . "component" "hook" "more" .Values.keeper.podLabels) | nindent 8 }}
      {{- with .Values.keeper.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      restartPolicy: OnFailure
      {{- include "sidelock.keeperPod" (dict "root" . "account" $name "script" $name "commands" $commands) | nindent 6 }}
{{- end }}
