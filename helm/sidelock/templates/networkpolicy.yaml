{{- /*
One policy for each component, which allows only its own callers. Network policies never block the kubelet's probes,
because these come from the pod's own machine.
*/ -}}
{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "sidelock.core" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "sidelock.labels" (dict "root" . "component" "core") | nindent 4 }}
spec:
  {{- include "sidelock.nodesPolicy" . | nindent 2 }}
{{- if .Values.injector.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "sidelock.injector" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "sidelock.labels" (dict "root" . "component" "injector") | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "sidelock.selector" (dict "root" . "component" "injector") | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - port: {{ include "sidelock.injectorPort" . }}
          protocol: TCP
      {{- with .Values.networkPolicy.webhookCallers }}
      from:
        {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
{{- $jobs := include "sidelock.adminComponents" . | fromJsonArray }}
{{- range .Values.tests.enabled | ternary (append $jobs "test") $jobs }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include (printf "sidelock.%s" .) $ }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "sidelock.labels" (dict "root" $ "component" .) | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "sidelock.selector" (dict "root" $ "component" .) | nindent 6 }}
  # Nothing calls these pods.
  policyTypes: [Ingress]
{{- end }}
{{- end }}
