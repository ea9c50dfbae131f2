{{/* Who may call the nodes. */}}

{{/* The components of this release that call port 5627, as a JSON array. */}}
{{- define "sidelock.adminComponents" -}}
{{- $exists := dict
  "keeper" .Values.keeper.enabled "hook" .Values.keeper.enabled "policies" .Values.policies "fleet" (.Values.fleet).join
  "backup" (.Values.backup).enabled "drill" (.Values.drill).enabled "restore" (.Values.restore).from
-}}
{{- $components := list -}}
{{- range $component, $isOn := $exists -}}
{{- if $isOn -}}{{- $components = append $components $component -}}{{- end -}}
{{- end -}}
{{- toJson $components -}}
{{- end -}}

{{/* The ports of a rule: dict "root" $ "port" 5626. Istio's ambient mode tunnels all connections through 15008. */}}
{{- define "sidelock.policyPorts" -}}
ports:
  - port: {{ .port }}
    protocol: TCP
  {{- if (.root.Values.mesh).ambient }}
  - port: 15008
    protocol: TCP
  {{- end }}
{{- end -}}

{{/*
The specification of the nodes' network policy. Pods outside of this release are selected with matchExpressions, because kustomize adds
its common labels to each matchLabels, and those pods lack them.
*/}}
{{- define "sidelock.nodesPolicy" -}}
{{- $grpc := include "sidelock.policyPorts" (dict "root" . "port" 5626) -}}
{{- $http := include "sidelock.policyPorts" (dict "root" . "port" 5627) -}}
podSelector:
  matchLabels:
    {{- include "sidelock.selector" (dict "root" . "component" "core") | nindent 4 }}
policyTypes: [Ingress]
ingress:
  # From the other nodes and the pod of `helm test`.
  - from:
      - podSelector:
          matchLabels:
            {{- include "sidelock.selector" (dict "root" . "component" "core") | nindent 12 }}
      {{- if .Values.tests.enabled }}
      - podSelector:
          matchLabels:
            {{- include "sidelock.selector" (dict "root" . "component" "test") | nindent 12 }}
      {{- end }}
    {{- $grpc | nindent 4 }}
  # From sidecars: pods with the label, and all pods of namespaces with the label.
  - from:
      - namespaceSelector: {}
        podSelector:
          matchExpressions:
            - {key: sidelock.dev/inject, operator: In, values: ["true"]}
      - namespaceSelector:
          matchLabels:
            sidelock.dev/inject: "true"
      {{- with .Values.networkPolicy.sidecars }}
      {{- toYaml . | nindent 6 }}
      {{- end }}
    {{- $grpc | nindent 4 }}
  {{- with .Values.networkPolicy.operators }}
  - from:
      {{- toYaml . | nindent 6 }}
    {{- $http | nindent 4 }}
  {{- end }}
  {{- if (.Values.fleet).name }}
  # From other Sidelock clusters, with which it shares locks: their nodes, and their jobs that join the fleet or set policies.
  - from:
      - namespaceSelector: {}
        podSelector:
          matchExpressions:
            - {key: app.kubernetes.io/name, operator: In, values: [{{ default .Chart.Name .Values.nameOverride | quote }}]}
            - {key: app.kubernetes.io/component, operator: In, values: [core, fleet, policies]}
    {{- $http | nindent 4 }}
  {{- end }}
  # From the keeper, the jobs, and commands in a node's pod, which call the leader.
  - from:
      {{- range append (include "sidelock.adminComponents" . | fromJsonArray) "core" }}
      - podSelector:
          matchLabels:
            {{- include "sidelock.selector" (dict "root" $ "component" .) | nindent 12 }}
      {{- end }}
    {{- $http | nindent 4 }}
  {{- if (.Values.mesh).ambient }}
  # In ambient mode, the kubelet's probes come from these addresses.
  - from:
      - ipBlock:
          cidr: 169.254.7.127/32
      - ipBlock:
          cidr: fd16:9254:7127:1337:ffff:ffff:ffff:ffff/128
    ports:
      - port: 5627
        protocol: TCP
  {{- end }}
{{- end -}}
