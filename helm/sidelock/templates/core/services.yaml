{{- /* One Service for callers, with ready nodes only, and a headless Service that gives each node a DNS name. */ -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "sidelock.core" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "sidelock.labels" (dict "root" . "component" "core") | nindent 4 }}
  {{- with .Values.core.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: ClusterIP
  selector:
    {{- include "sidelock.selector" (dict "root" . "component" "core") | nindent 4 }}
  {{- include "sidelock.servicePorts" . | nindent 2 }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "sidelock.nodes" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "sidelock.labels" (dict "root" . "component" "core" "more" (dict "sidelock.dev/scrape" "nodes")) | nindent 4 }}
spec:
  type: ClusterIP
  clusterIP: None
  # A node is ready only when it knows a leader, so nodes must find each other before they are ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "sidelock.selector" (dict "root" . "component" "core") | nindent 4 }}
  {{- include "sidelock.servicePorts" . | nindent 2 }}
