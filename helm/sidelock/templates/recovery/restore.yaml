{{- /*
Sends a backup to empty nodes, which wait for it (core/nodes.yaml). Changes nothing if a cluster runs.

Not a hook: with `--wait`, Helm would wait for the nodes first. Each revision of the release has a job of its own, so the same
values can restore again.
*/ -}}
{{- with (.Values.restore).from }}
{{- $parts := splitList "/" . }}
{{- /* Only on a writable volume does the kubelet let the pod's group read backups that another user has written. */}}
{{- $modes := lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (first $parts) | dig "spec" "accessModes" list }}
{{- $job := include "sidelock.keeperJob" (dict
  "root" $ "component" "restore" "seconds" 3000
  "args" (list "restore" (prepend (rest $parts) "/backups" | compact | join "/") (printf "--replicas=%d" (int $.Values.core.replicas)))
  "volume" (dict "persistentVolumeClaim" (dict "claimName" (first $parts) "readOnly" (eq (join "," $modes) "ReadOnlyMany"))) "mountPath" "/backups"
  "readsOthersFiles" true
  "resources" (($.Values.backup).resources | default $.Values.core.resources)
  "placement" (include "sidelock.nodeMachines" $ | fromJson)
) }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "sidelock.restore" $ }}-{{ printf "%d %s" $.Release.Revision $job | sha256sum | trunc 8 }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "sidelock.labels" (dict "root" $ "component" "restore") | nindent 4 }}
spec:
  {{- $job | nindent 2 }}
{{- end }}
