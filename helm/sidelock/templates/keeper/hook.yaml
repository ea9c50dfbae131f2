{{- /*
Runs before an install, an upgrade and a rollback. Provides the token keys and the keeper's certificates, without which no
node starts. Then removes the nodes that the StatefulSet is about to stop. While they still run, the cluster has a quorum
for each removal. After going from three nodes to one, it would have none. If the removal fails, Helm stops, and all nodes
keep running. Last, pauses the coming rollout if a node is down.
*/ -}}
{{- if .Values.keeper.enabled }}
{{- $name := include "sidelock.hook" . }}
{{- $hook := dict "root" . "name" $name "component" "hook" "events" "pre-install,pre-upgrade,pre-rollback" }}
{{- $prepare := dict "root" . "command" "prepare" }}
apiVersion: v1
kind: ServiceAccount
{{ include "sidelock.hookInputMetadata" $hook }}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
{{ include "sidelock.hookInputMetadata" $hook }}
rules:
  {{- include "sidelock.keeperRules" $prepare | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
{{ include "sidelock.hookInputMetadata" $hook }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name }}
subjects:
  - kind: ServiceAccount
    name: {{ $name }}
    namespace: {{ .Release.Namespace }}
{{- if .Values.networkPolicy.enabled }}
---
# The policy of the release before may not admit the hook. This is the whole new one: if the nodes have no policy yet, one
# for the hook alone would cut off all other callers.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
{{ include "sidelock.hookInputMetadata" (set (omit $hook "name") "name" (printf "%s-nodes" $name)) }}
spec:
  {{- include "sidelock.nodesPolicy" . | nindent 2 }}
{{- end }}
---
{{- $args := include "sidelock.keeperKubernetesArgs" $prepare | fromJsonArray }}
{{ include "sidelock.keeperHook" (dict
  "root" . "name" $name "component" "hook" "events" $hook.events "seconds" .Values.keeper.shrinkSeconds
  "account" $name "args" (append $args (printf "--replicas=%d" (int .Values.core.replicas)))
) }}
{{- end }}
