{{/* Backups and drills run in the same way: a job with the image of the nodes, at once and on a schedule. */}}

{{/*
The specification of a job: dict "root" $ "component" "backup" (or "drill"). The job identifies itself with the nodes'
certificate, which has the right `admin`.
*/}}
{{- define "sidelock.recoveryJob" -}}
{{- $root := .root -}}
{{- $values := index $root.Values .component -}}
{{- $isBackup := eq .component "backup" -}}
# New nodes need some time until they form a cluster.
backoffLimit: 6
# Otherwise a run that hangs would prevent all later ones.
activeDeadlineSeconds: 3600
template:
  metadata:
    labels:
      {{- include "sidelock.podLabels" (dict "root" $root "component" .component) | nindent 6 }}
    annotations:
      {{- include "sidelock.podAnnotations" list | nindent 6 }}
  spec:
    restartPolicy: Never
    serviceAccountName: {{ include "sidelock.core" $root }}
    automountServiceAccountToken: false
    enableServiceLinks: false
    {{- with include "sidelock.pullSecrets" $root }}
    {{- . | nindent 4 }}
    {{- end }}
    {{- include "sidelock.podSecurity" $root | nindent 4 }}
    {{- $machines := include "sidelock.nodeMachines" $root | fromJson }}
    {{- include "sidelock.placement" (dict "root" $root "component" .component "values" $machines) | nindent 4 }}
    containers:
      - name: {{ .component }}
        image: {{ include "sidelock.image" (dict "image" $root.Values.image "tag" $root.Chart.AppVersion) }}
        imagePullPolicy: {{ $root.Values.image.pullPolicy }}
        args:
          - {{ .component }}
          {{- if $isBackup }}
          - --out=/backups
          - --keep={{ int $values.keep }}
          {{- end }}
        env:
          - name: SIDELOCK_CORE_URL
            value: https://{{ include "sidelock.core" $root }}.{{ $root.Release.Namespace }}.svc:5627
          - name: SIDELOCK_TLS_CERT
            value: /etc/sidelock/tls/tls.crt
          - name: SIDELOCK_TLS_KEY
            value: /etc/sidelock/tls/tls.key
          - name: SIDELOCK_TLS_CA
            value: /etc/sidelock/tls/ca.crt
        {{- with $values.resources }}
        resources:
          {{- toYaml . | nindent 10 }}
        {{- end }}
        {{- include "sidelock.containerSecurity" $root | nindent 8 }}
        volumeMounts:
          - name: tls
            mountPath: /etc/sidelock/tls
            readOnly: true
          - name: data
            # A drill keeps its throw-away cluster in /tmp.
            mountPath: {{ $isBackup | ternary "/backups" "/tmp" }}
    volumes:
      - name: tls
        secret:
          secretName: {{ include "sidelock.coreSecret" $root }}
          defaultMode: 0440
      - name: data
        {{- if $isBackup }}
        persistentVolumeClaim:
          claimName: {{ $values.persistence.existingClaim | default (include "sidelock.backups" $root) }}
        {{- else }}
        emptyDir: {}
        {{- end }}
{{- end -}}
