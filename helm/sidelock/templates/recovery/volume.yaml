{{- /* The volume for backups. `helm uninstall` and Argo CD keep it. */ -}}
{{- $persistence := (.Values.backup).persistence }}
{{- if and (.Values.backup).enabled (not $persistence.existingClaim) }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ include "sidelock.backups" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "sidelock.labels" (dict "root" . "component" "backup") | nindent 4 }}
  annotations:
    {{- include "sidelock.keepAnnotations" . | nindent 4 }}
spec:
  accessModes: [ReadWriteOnce]
  {{- if eq $persistence.storageClass "-" }}
  storageClassName: ""
  {{- else if $persistence.storageClass }}
  storageClassName: {{ $persistence.storageClass }}
  {{- end }}
  resources:
    requests:
      storage: {{ $persistence.size }}
{{- end }}
