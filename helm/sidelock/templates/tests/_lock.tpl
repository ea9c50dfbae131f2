{{/* The pod of `helm test`. It has a sidecar like an app, takes a lock, runs a command and releases the lock. */}}
{{- define "sidelock.testPod" -}}
{{- $image := include "sidelock.image" (dict "image" .Values.image "tag" .Chart.AppVersion) -}}
{{- $resources := .Values.tests.resources | default (dict "requests" (dict "cpu" "10m" "memory" "16Mi") "limits" (dict "memory" "64Mi")) -}}
restartPolicy: Never
activeDeadlineSeconds: 120
serviceAccountName: {{ include "sidelock.test" . }}
automountServiceAccountToken: false
enableServiceLinks: false
{{- with include "sidelock.pullSecrets" . }}
{{- . | nindent 0 }}
{{- end }}
{{- include "sidelock.podSecurity" . | nindent 0 }}
{{- include "sidelock.placement" (dict "root" . "component" "test" "values" .Values.tests) | nindent 0 }}
initContainers:
  - name: sidelock
    image: {{ $image }}
    imagePullPolicy: {{ .Values.image.pullPolicy }}
    restartPolicy: Always
    args:
      - sidecar
      - --core={{ include "sidelock.coreList" . }}
      - --admin={{ .Values.core.listen }}:5628
    {{- if .Values.tls.enabled }}
    env:
      - name: SIDELOCK_TLS_CA
        value: /etc/sidelock/tls/ca.crt
      {{- if .Values.tokens.enabled }}
      - name: SIDELOCK_TOKEN_FILE
        value: /etc/sidelock/token/token
      {{- else }}
      - name: SIDELOCK_TLS_CERT
        value: /etc/sidelock/tls/tls.crt
      - name: SIDELOCK_TLS_KEY
        value: /etc/sidelock/tls/tls.key
      {{- end }}
    {{- end }}
    ports:
      - name: sidelock-admin
        containerPort: 5628
    startupProbe:
      httpGet:
        path: /readyz
        port: sidelock-admin
      periodSeconds: 1
      failureThreshold: 60
    resources:
      {{- toYaml $resources | nindent 6 }}
    {{- include "sidelock.containerSecurity" . | nindent 4 }}
    {{- if .Values.tls.enabled }}
    volumeMounts:
      - name: tls
        mountPath: /etc/sidelock/tls
        readOnly: true
      {{- if .Values.tokens.enabled }}
      - name: token
        mountPath: /etc/sidelock/token
        readOnly: true
      {{- end }}
    {{- end }}
containers:
  - name: app
    image: {{ $image }}
    imagePullPolicy: {{ .Values.image.pullPolicy }}
    args:
      - run
      - --wait=30
      - sidelock-test/helm
      - --
      - /sidelock
      - version
    resources:
      {{- toYaml $resources | nindent 6 }}
    {{- include "sidelock.containerSecurity" . | nindent 4 }}
{{- if .Values.tls.enabled }}
volumes:
  - name: tls
    secret:
      secretName: {{ include "sidelock.coreSecret" . }}
      defaultMode: 0440
      {{- if .Values.tokens.enabled }}
      items:
        - key: ca.crt
          path: ca.crt
      {{- end }}
  {{- if .Values.tokens.enabled }}
  - name: token
    projected:
      defaultMode: 0440
      sources:
        - serviceAccountToken:
            path: token
            audience: {{ .Values.tokens.audience }}
            expirationSeconds: 600
  {{- end }}
{{- end }}
{{- end -}}
