{{/* The keeper's pod, for its Deployment and for the hook before an upgrade. */}}

{{/* dict "root" $ "account" NAME "commands" (list of shell commands) "script" CONFIGMAP */}}
{{- define "sidelock.keeperPod" -}}
{{- $values := .root.Values.keeper -}}
serviceAccountName: {{ .account }}
automountServiceAccountToken: true
enableServiceLinks: false
{{- with include "sidelock.pullSecrets" .root }}
{{ . }}
{{- end }}
{{ include "sidelock.podSecurity" .root }}
{{- with include "sidelock.placement" $values | trim }}
{{ . }}
{{- end }}
containers:
  - name: keeper
    image: {{ include "sidelock.image" (dict "image" $values.image "tag" $values.image.tag) }}
    imagePullPolicy: {{ $values.image.pullPolicy }}
    command: [/bin/sh, -c]
    args:
      - {{ join " && " .commands | quote }}
    env:
      - name: NAMESPACE
        value: {{ .root.Release.Namespace }}
      - name: STATEFULSET
        value: {{ include "sidelock.core" .root }}
      - name: SELECTOR
        value: {{ printf "app.kubernetes.io/instance=%s,app.kubernetes.io/component=core" .root.Release.Name | quote }}
      - name: PERIOD
        value: {{ int $values.periodSeconds | quote }}
      - name: DELETE_REMOVED
        value: {{ and .root.Values.core.persistence.enabled .root.Values.core.persistence.deleteRemoved | quote }}
      - name: GUARD_ROLLOUTS
        value: {{ include "sidelock.notFalse" $values.guardRollouts | empty | not | quote }}
      {{- if include "sidelock.keeperFetchesTokens" .root }}
      - name: TOKENS
        value: {{ include "sidelock.tokensConfigMap" .root }}
      - name: TOKENS_EVERY
        value: {{ int .root.Values.tokens.refreshSeconds | quote }}
      - name: TOKENS_LABELS
        value: {{ printf "app.kubernetes.io/instance=%s" .root.Release.Name | quote }}
      {{- end }}
      # kubectl caches the API's resource types there.
      - name: HOME
        value: /tmp
    {{- with $values.resources }}
    resources:
      {{- toYaml . | nindent 6 }}
    {{- end }}
    {{- include "sidelock.containerSecurity" .root | nindent 4 }}
    volumeMounts:
      - name: script
        mountPath: /keeper
        readOnly: true
      - name: tmp
        mountPath: /tmp
volumes:
  - name: script
    configMap:
      name: {{ .script }}
  - name: tmp
    emptyDir:
      sizeLimit: 64Mi
{{- end -}}

{{/* "yes" if the keeper fetches the keys that verify tokens, otherwise empty. */}}
{{- define "sidelock.keeperFetchesTokens" -}}
{{- if and .Values.tokens.enabled (eq .Values.tokens.source "cluster") -}}yes{{- end -}}
{{- end -}}

{{/*
The keeper's permissions: run commands in the nodes' pods, read the StatefulSet, delete the volumes of removed nodes (never
that of the first node), write the token keys, and pause rollouts. RBAC cannot limit listing pods and creating config maps to names.
*/}}
{{- define "sidelock.keeperRules" -}}
{{- $core := include "sidelock.core" . -}}
{{- $most := include "sidelock.nodesMax" . | int -}}
- apiGroups: [apps]
  resources: [statefulsets]
  resourceNames: [{{ $core }}]
  verbs: [get]
- apiGroups: [""]
  resources: [pods]
  verbs: [get, list]
- apiGroups: [""]
  resources: [pods/exec]
  resourceNames:
    {{- range $ordinal := until $most }}
    - {{ $core }}-{{ $ordinal }}
    {{- end }}
  # `kubectl exec` sends a GET over WebSocket, and a POST over SPDY.
  verbs: [get, create]
{{- if and .Values.core.persistence.enabled .Values.core.persistence.deleteRemoved }}
- apiGroups: [""]
  resources: [persistentvolumeclaims]
  resourceNames:
    {{- range $ordinal := untilStep 1 $most 1 }}
    - data-{{ $core }}-{{ $ordinal }}
    {{- end }}
  verbs: [get, delete]
{{- end }}
{{- if include "sidelock.keeperFetchesTokens" . }}
- apiGroups: [""]
  resources: [configmaps]
  verbs: [create]
- apiGroups: [""]
  resources: [configmaps]
  resourceNames: [{{ include "sidelock.tokensConfigMap" . }}]
  verbs: [get, patch, update]
{{- end }}
{{- if include "sidelock.notFalse" .Values.keeper.guardRollouts }}
- apiGroups: [apps]
  resources: [statefulsets]
  resourceNames: [{{ $core }}]
  verbs: [patch]
- apiGroups: [""]
  resources: [pods]
  resourceNames:
    {{- range $ordinal := until $most }}
    - {{ $core }}-{{ $ordinal }}
    {{- end }}
  verbs: [delete]
{{- end }}
{{- end -}}

{{/*
A job that runs once after an install, an upgrade and a rollback. It has the keeper's account, because only the leader accepts
changes, and without TLS only from its own machine.
dict "root" $ "name" NAME "component" TEXT "command" TEXT "policies" LIST (optional)
*/}}
{{- define "sidelock.keeperJob" -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .name }}
  namespace: {{ .root.Release.Namespace }}
  labels:
    {{- include "sidelock.labels" (dict "root" .root "component" .component) | nindent 4 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade,post-rollback
    helm.sh/hook-weight: "-10"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
data:
  keeper.sh: |
    {{- .root.Files.Get "files/keeper.sh" | nindent 4 }}
  {{- with .policies }}
  policies.yaml: |
    {{- dict "policies" . | toYaml | nindent 4 }}
  {{- end }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .name }}
  namespace: {{ .root.Release.Namespace }}
  labels:
    {{- include "sidelock.labels" (dict "root" .root "component" .component) | nindent 4 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade,post-rollback
    helm.sh/hook-weight: "0"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  # Helm waits for five minutes by default.
  activeDeadlineSeconds: 280
  backoffLimit: 3
  template:
    metadata:
      labels:
        {{- include "sidelock.podLabels" (dict "root" .root "component" .component "more" .root.Values.keeper.podLabels) | nindent 8 }}
      {{- with .root.Values.keeper.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      restartPolicy: OnFailure
      {{- $account := include "sidelock.keeper" .root }}
      {{- include "sidelock.keeperPod" (dict "root" .root "account" $account "script" .name "commands" (list .command)) | nindent 6 }}
{{- end -}}
