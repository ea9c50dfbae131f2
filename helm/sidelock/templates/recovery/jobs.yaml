{{- /*
Backups and drills. A CronJob does not run until its time has come, so a Job runs once at once. This shows that the settings
work. Many storage classes also create a volume only for its first pod, and `helm install --wait` waits for the volume.
*/ -}}
{{- range $component := list "backup" "drill" }}
{{- $values := index $.Values $component }}
{{- if ($values).enabled }}
{{- $name := include (printf "sidelock.%s" $component) $ }}
{{- $job := include "sidelock.recoveryJob" (dict "root" $ "component" $component) }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "sidelock.labels" (dict "root" $ "component" $component) | nindent 4 }}
spec:
  schedule: {{ $values.schedule | quote }}
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      {{- $job | nindent 6 }}
---
apiVersion: batch/v1
kind: Job
metadata:
  # Kubernetes refuses changes of a job, so another specification needs another name.
  name: {{ $name }}-{{ $job | sha256sum | trunc 8 }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "sidelock.labels" (dict "root" $ "component" $component) | nindent 4 }}
spec:
  {{- $job | nindent 2 }}
{{- end }}
{{- end }}
