{{/* Where nodes and injected sidecars send traces and metrics. */}}

{{/* The OTEL_ variables that nodes and sidecars share, as JSON. */}}
{{- define "sidelock.otelVariables" -}}
{{- $variables := dict -}}
{{- with .Values.telemetry.otlpEndpoint -}}
{{- $variables = dict "OTEL_EXPORTER_OTLP_ENDPOINT" . "OTEL_EXPORTER_OTLP_PROTOCOL" $.Values.telemetry.otlpProtocol -}}
{{- end -}}
{{- range $name, $value := .Values.telemetry.env -}}
{{- $_ := set $variables $name (kindIs "string" $value | ternary $value (toJson $value)) -}}
{{- end -}}
{{- toJson $variables -}}
{{- end -}}

{{/* Entries for a node's `env`, after POD_NAME. Leaves out those of `core.env`, because Kubernetes refuses duplicates. */}}
{{- define "sidelock.telemetryEnv" -}}
{{- $telemetry := .Values.telemetry -}}
{{- $variables := include "sidelock.otelVariables" . | fromJson -}}
{{- $env := list -}}
{{- if $variables -}}
{{- range $name, $path := dict "POD_UID" "metadata.uid" "NODE_NAME" "spec.nodeName" "HOST_IP" "status.hostIP" -}}
{{- $env = append $env (dict "name" $name "valueFrom" (dict "fieldRef" (dict "fieldPath" $path))) -}}
{{- end -}}
{{- $attributes := list
  (printf "service.namespace=%s" .Release.Namespace)
  (printf "service.instance.id=%s.$(POD_NAME).core" .Release.Namespace)
  (printf "k8s.namespace.name=%s" .Release.Namespace)
  (printf "k8s.statefulset.name=%s" (include "sidelock.core" .))
  "k8s.pod.name=$(POD_NAME),k8s.pod.uid=$(POD_UID),k8s.node.name=$(NODE_NAME),k8s.container.name=core"
  $variables.OTEL_RESOURCE_ATTRIBUTES
-}}
{{- $_ := set $variables "OTEL_RESOURCE_ATTRIBUTES" (compact $attributes | join ",") -}}
{{- end -}}
{{- if $telemetry.ca -}}
{{- $_ := set $variables "OTEL_EXPORTER_OTLP_CERTIFICATE" "/etc/sidelock/otlp/ca.pem" -}}
{{- end -}}
{{- with $telemetry.traceUrl -}}
{{- $_ := set $variables "SIDELOCK_TRACE_URL" . -}}
{{- end -}}
{{- with $telemetry.headersSecret -}}
{{- $_ := unset $variables "OTEL_EXPORTER_OTLP_HEADERS" -}}
{{- /* Optional: locks must not depend on telemetry. */ -}}
{{- $source := dict "secretKeyRef" (dict "name" . "key" "headers" "optional" true) -}}
{{- $env = append $env (dict "name" "OTEL_EXPORTER_OTLP_HEADERS" "valueFrom" $source) -}}
{{- end -}}
{{- range $name, $value := $variables -}}
{{- $env = append $env (dict "name" $name "value" $value) -}}
{{- end -}}
{{- $own := list -}}
{{- range .Values.core.env -}}
{{- $own = append $own .name -}}
{{- end -}}
{{- range $env -}}
{{- if not (has .name $own) }}
{{ list . | toYaml }}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* The injector's arguments. `$$` leaves a $(HOST_IP) to be expanded in the sidecar's pod. */}}
{{- define "sidelock.telemetryArgs" -}}
{{- if include "sidelock.notFalse" .Values.telemetry.sidecars }}
{{- range $name, $value := include "sidelock.otelVariables" . | fromJson }}
- {{ printf "--otel=%s=%s" $name $value | replace "$" "$$" | quote }}
{{- end }}
{{- with .Values.telemetry.headersSecret }}
- --otlp-secret={{ . }}
{{- end }}
{{- if .Values.telemetry.ca }}
- --otlp-ca-file=/etc/sidelock/otlp/ca.pem
{{- end }}
{{- end }}
{{- with .Values.telemetry.traceUrl }}
- {{ printf "--trace-url=%s" . | quote }}
{{- end }}
{{- end -}}

{{/* Processes read the collector's CA only at their start. As an annotation, a new one restarts the pods. */}}
{{- define "sidelock.otlpAnnotations" -}}
{{- empty .Values.telemetry.ca | ternary dict (dict "sidelock.dev/otlp-ca" .Values.telemetry.ca) | toJson -}}
{{- end -}}

{{- define "sidelock.otlpVolume" -}}
- name: otlp
  projected:
    sources:
      - downwardAPI:
          items:
            - path: ca.pem
              fieldRef:
                fieldPath: metadata.annotations['sidelock.dev/otlp-ca']
{{- end -}}
