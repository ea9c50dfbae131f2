{{- /*
One webhook for pods with the label, and one for the other pods of namespaces with the label: a single selector cannot
express "on the pod or on its namespace". With `sidelock.dev/inject: "false"`, a pod opts out of its namespace's label.
*/ -}}
{{- if .Values.injector.enabled }}
{{- $name := include "sidelock.injector" . }}
{{- $excluded := concat (list "kube-system" .Release.Namespace) .Values.injector.excludedNamespaces | uniq }}
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata:
  name: {{ include "sidelock.webhook" . }}
  labels:
    {{- include "sidelock.labels" (dict "root" . "component" "injector") | nindent 4 }}
  annotations:
    # Otherwise AKS changes the selectors, and Helm then refuses to overwrite them. They already leave out kube-system.
    admissions.enforcer/disabled: "true"
  {{- if eq .Values.tls.source "certManager" }}
    cert-manager.io/inject-ca-from: {{ .Release.Namespace }}/{{ $name }}
  {{- end }}
webhooks:
  {{- range list "pods" "namespaces" }}
  - name: {{ . }}.inject.sidelock.dev
    admissionReviewVersions: [v1]
    clientConfig:
      service:
        namespace: {{ $.Release.Namespace }}
        name: {{ $name }}
        path: /inject
        port: 443
      {{- with include "sidelock.caBundle" $ | trim }}
      caBundle: {{ . }}
      {{- end }}
    rules:
      - operations: [CREATE]
        apiGroups: [""]
        apiVersions: [v1]
        resources: [pods]
        scope: Namespaced
    objectSelector:
      {{- if eq . "pods" }}
      matchLabels:
        sidelock.dev/inject: "true"
      {{- else }}
      matchExpressions:
        - key: sidelock.dev/inject
          operator: NotIn
          values: ["true", "false"]
      {{- end }}
    namespaceSelector:
      {{- if eq . "namespaces" }}
      matchLabels:
        sidelock.dev/inject: "true"
      {{- end }}
      matchExpressions:
        - key: kubernetes.io/metadata.name
          operator: NotIn
          values:
            {{- toYaml $excluded | nindent 12 }}
    failurePolicy: {{ $.Values.injector.failurePolicy }}
    timeoutSeconds: {{ int $.Values.injector.timeoutSeconds }}
    # A mesh may add containers later. On the second call, the injector moves the sidecar behind the mesh's proxy and tells the
    # new containers its address.
    reinvocationPolicy: IfNeeded
    matchPolicy: Equivalent
    sideEffects: None
  {{- end }}
{{- end }}
