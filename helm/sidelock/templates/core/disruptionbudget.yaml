{{- /*
Evictions always leave a quorum. The budget has no unhealthyPodEvictionPolicy, on purpose: without a leader, all nodes are
unready, and evicting them would make the outage longer.
*/ -}}
{{- if .Values.core.disruptionBudget }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "sidelock.core" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "sidelock.labels" (dict "root" . "component" "core") | nindent 4 }}
spec:
  # Kubernetes rounds up, so this is a majority also after `kubectl scale`.
  minAvailable: 51%
  selector:
    matchLabels:
      {{- include "sidelock.selector" (dict "root" . "component" "core") | nindent 6 }}
{{- end }}
