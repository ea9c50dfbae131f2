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
  podSelector:
    matchLabels:
      {{- include "sidelock.selector" (dict "root" . "component" "core") | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # From the other nodes and the pod of `helm test`.
    - from:
        - podSelector:
            matchLabels:
              {{- include "sidelock.selector" (dict "root" . "component" "core") | nindent 14 }}
        {{- if .Values.tests.enabled }}
        - podSelector:
            matchLabels:
              {{- include "sidelock.selector" (dict "root" . "component" "test") | nindent 14 }}
        {{- end }}
      ports:
        - port: 5626
          protocol: TCP
    # From sidecars: pods with the label, and all pods of namespaces with the label.
    - from:
        - namespaceSelector: {}
          podSelector:
            matchLabels:
              sidelock.dev/inject: "true"
        - namespaceSelector:
            matchLabels:
              sidelock.dev/inject: "true"
        {{- with .Values.networkPolicy.sidecars }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      ports:
        - port: 5626
          protocol: TCP
    {{- if or .Values.backup.enabled .Values.drill.enabled }}
    # From backups and drills.
    - from:
        {{- range list "backup" "drill" }}
        {{- if (index $.Values .).enabled }}
        - podSelector:
            matchLabels:
              {{- include "sidelock.selector" (dict "root" $ "component" .) | nindent 14 }}
        {{- end }}
        {{- end }}
      ports:
        - port: 5627
          protocol: TCP
    {{- end }}
    {{- with .Values.networkPolicy.operators }}
    - from:
        {{- toYaml . | nindent 8 }}
      ports:
        - port: 5627
          protocol: TCP
    {{- end }}
    {{- if .Values.fleet.name }}
    # From the nodes of other Sidelock clusters, with which it shares locks.
    - from:
        - namespaceSelector: {}
          podSelector:
            matchLabels:
              app.kubernetes.io/name: {{ default .Chart.Name .Values.nameOverride }}
              app.kubernetes.io/component: core
      ports:
        - port: 5627
          protocol: TCP
    {{- end }}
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
{{- $keeper := .Values.keeper.enabled }}
{{- $exists := dict "keeper" $keeper "hook" $keeper "policies" .Values.policies "fleet" .Values.fleet.join "backup" .Values.backup.enabled "drill" .Values.drill.enabled "test" .Values.tests.enabled }}
{{- range list "keeper" "hook" "policies" "fleet" "backup" "drill" "test" }}
{{- if index $exists . }}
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
{{- end }}
