{{/* The pods that run `sidelock keeper`: its Deployment, the hooks, and the job of a restore. */}}

{{/* "yes" if image.tag names a release before 0.3.0, which has neither the keeper nor a restore by a job. */}}
{{- define "sidelock.imageLacksKeeper" -}}
{{- if regexMatch "^v?0\\.[0-2]($|[^0-9])" (.Values.image.tag | default "") -}}yes{{- end -}}
{{- end -}}

{{- define "sidelock.keeperImage" -}}
{{- $image := include "sidelock.imageLacksKeeper" . | empty | ternary .Values.image (pick .Values.image "repository") -}}
{{- include "sidelock.image" (dict "image" $image "tag" .Chart.AppVersion) -}}
{{- end -}}

{{/* "yes" if the keeper fetches the keys that verify tokens, otherwise empty. */}}
{{- define "sidelock.keeperFetchesTokens" -}}
{{- if and .Values.tokens.enabled (eq .Values.tokens.source "cluster") -}}yes{{- end -}}
{{- end -}}

{{/* The name of the webhook configuration if the keeper fills in its CA, otherwise empty. */}}
{{- define "sidelock.keeperWebhook" -}}
{{- if and .Values.injector.enabled (include "sidelock.keeperIssuesCertificates" .) -}}{{ include "sidelock.webhook" . }}{{- end -}}
{{- end -}}

{{/*
The arguments of the commands that call Kubernetes, as a JSON array: dict "root" $ "command" "run" (or "prepare").
"sidelock.keeperRules" has the permissions for each of them.
*/}}
{{- define "sidelock.keeperKubernetesArgs" -}}
{{- $root := .root -}}
{{- $values := $root.Values -}}
{{- $args := list .command
  (printf "--namespace=%s" $root.Release.Namespace)
  (printf "--statefulset=%s" (include "sidelock.core" $root))
  (printf "--selector=app.kubernetes.io/instance=%s,app.kubernetes.io/component=core" $root.Release.Name)
-}}
{{- if include "sidelock.notFalse" $values.keeper.guardRollouts -}}
{{- $args = append $args "--guard-rollouts" -}}
{{- end -}}
{{- if include "sidelock.keeperFetchesTokens" $root -}}
{{- $args = append $args (printf "--tokens-config-map=%s" (include "sidelock.tokensConfigMap" $root)) -}}
{{- $args = append $args (printf "--tokens-refresh=%ds" (int $values.tokens.refreshSeconds)) -}}
{{- end -}}
{{- if include "sidelock.keeperIssuesCertificates" $root -}}
{{- $args = concat $args (list
  (printf "--ca-secret=%s" (include "sidelock.caSecret" $root))
  (printf "--ca-days=%d" (int $values.tls.selfSigned.caDays))
  (printf "--certificate-days=%d" (int $values.tls.selfSigned.days))
  (printf "--renew-days=%d" (int $values.tls.selfSigned.renewDays))
) -}}
{{- range include "sidelock.wantedCertificates" $root | fromJsonArray -}}
{{- $args = append $args (printf "--certificate=%s=%s" .secret (concat (list .name) .dns .ips | join ",")) -}}
{{- end -}}
{{- end -}}
{{- if eq .command "run" -}}
{{- with include "sidelock.keeperWebhook" $root -}}
{{- $args = append $args (printf "--webhook=%s" .) -}}
{{- end -}}
{{- if $values.core.persistence.enabled -}}
{{- $args = append $args (printf "--volume-size=%s" (include "sidelock.quantity" $values.core.persistence.size)) -}}
{{- if $values.core.persistence.deleteRemoved -}}
{{- $args = append $args "--delete-removed" -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- toJson $args -}}
{{- end -}}

{{/*
The template of a pod: dict "root" $ "component" NAME "args" LIST, and optionally
  account               a service account, whose token the pod gets. Without one, the pod has no rights in Kubernetes
  volume, mountPath     the source of a volume, which is mounted read-only
  readsOthersFiles      true gives the pod's group each file of the volume, even if the group has its root directory already
  annotations           more annotations
  resources, placement  instead of the keeper's
*/}}
{{- define "sidelock.keeperPod" -}}
{{- $root := .root -}}
{{- $values := $root.Values.keeper -}}
{{- $hasTls := $root.Values.tls.enabled -}}
metadata:
  labels:
    {{- include "sidelock.podLabels" (dict "root" $root "component" .component "more" $values.podLabels) | nindent 4 }}
  annotations:
    {{- include "sidelock.podAnnotations" (list .annotations $values.podAnnotations) | nindent 4 }}
spec:
  restartPolicy: {{ eq .component "keeper" | ternary "Always" "Never" }}
  serviceAccountName: {{ .account | default (include "sidelock.core" $root) }}
  automountServiceAccountToken: {{ not (empty .account) }}
  enableServiceLinks: false
  terminationGracePeriodSeconds: 10
  {{- with include "sidelock.pullSecrets" $root }}
  {{- . | nindent 2 }}
  {{- end }}
  {{- include "sidelock.podSecurity" $root | replace "OnRootMismatch" (empty .readsOthersFiles | ternary "OnRootMismatch" "Always") | nindent 2 }}
  {{- include "sidelock.placement" (dict "root" $root "component" .component "values" (.placement | default $values)) | nindent 2 }}
  containers:
    - name: keeper
      image: {{ include "sidelock.keeperImage" $root }}
      imagePullPolicy: {{ $root.Values.image.pullPolicy }}
      args:
        - keeper
        {{- range .args }}
        - {{ quote . }}
        {{- end }}
        - "--node-url={{ include "sidelock.scheme" $root }}://{{ include "sidelock.nodeHost" (dict "root" $root "ordinal" "{ordinal}") }}:5627"
        - "--period={{ int $values.periodSeconds }}s"
      {{- if $hasTls }}
      env:
        - name: SIDELOCK_TLS_CERT
          value: /etc/sidelock/tls/tls.crt
        - name: SIDELOCK_TLS_KEY
          value: /etc/sidelock/tls/tls.key
        - name: SIDELOCK_TLS_CA
          value: /etc/sidelock/tls/ca.crt
      {{- end }}
      terminationMessagePolicy: FallbackToLogsOnError
      {{- with .resources | default $values.resources }}
      resources:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- include "sidelock.containerSecurity" $root | nindent 6 }}
  {{- if or $hasTls .volume }}
      volumeMounts:
        {{- if $hasTls }}
        - name: tls
          mountPath: /etc/sidelock/tls
          readOnly: true
        {{- end }}
        {{- if .volume }}
        - name: input
          mountPath: {{ .mountPath }}
          readOnly: true
        {{- end }}
  volumes:
    {{- if $hasTls }}
    - name: tls
      secret:
        secretName: {{ include "sidelock.coreSecret" $root }}
        defaultMode: 0440
        {{- if .account }}
        # At an installation, this pod starts before the secret exists.
        optional: true
        {{- end }}
    {{- end }}
    {{- with .volume }}
    - name: input
      {{- toYaml . | nindent 6 }}
    {{- end }}
  {{- end }}
{{- end -}}

{{/* The specification of a job. Takes the arguments of "sidelock.keeperPod", and "seconds", after which the keeper gives up. */}}
{{- define "sidelock.keeperJob" -}}
# The keeper retries by itself. Its one pod stays after a failure, with the cause in the log.
backoffLimit: 0
# An eviction is not a failure.
podFailurePolicy:
  rules:
    - action: Ignore
      onPodConditions:
        - type: DisruptionTarget
          status: "True"
template:
  {{- $args := append .args (printf "--timeout=%ds" (int .seconds)) }}
  {{- include "sidelock.keeperPod" (set (omit . "args") "args" $args) | nindent 2 }}
{{- end -}}

{{/* The metadata of an object that the job of a hook needs: dict "root" $ "name" NAME "component" TEXT "events" TEXT. */}}
{{- define "sidelock.hookInputMetadata" -}}
metadata:
  name: {{ .name }}
  namespace: {{ .root.Release.Namespace }}
  labels:
    {{- include "sidelock.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: {{ .events }}
    helm.sh/hook-weight: "-10"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- end -}}

{{/* The job of a hook. Takes the arguments of "sidelock.keeperJob", and "name" and "events". */}}
{{- define "sidelock.keeperHook" -}}
{{- $spec := include "sidelock.keeperJob" . -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "sidelock.hookName" (dict "root" .root "name" .name "spec" $spec) }}
  namespace: {{ .root.Release.Namespace }}
  labels:
    {{- include "sidelock.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: {{ .events }}
    helm.sh/hook-weight: "0"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  # For a pod that does not start. This deadline deletes the pod and its log, so the keeper's own comes two minutes earlier.
  activeDeadlineSeconds: {{ add .seconds 120 }}
  {{- if not (include "sidelock.seesCluster" .root) }}
  # `kubectl apply` runs a job again only after it is gone.
  ttlSecondsAfterFinished: 600
  {{- end }}
  {{- $spec | nindent 2 }}
{{- end -}}

{{/* The events of the hooks that need running nodes. */}}
{{- define "sidelock.afterEvents" -}}post-install,post-upgrade,post-rollback{{- end -}}

{{/* Their time limit. Helm waits five minutes for a hook by default, and the pod has to start. */}}
{{- define "sidelock.afterSeconds" -}}270{{- end -}}
