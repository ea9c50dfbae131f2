# Skipped
# sidelock: no sidecar: with hostNetwork, everybody on the machine could use the sidecar's port; set the annotation sidelock.dev/socket to "true" for a Unix socket instead
apiVersion: v1
kind: Pod
metadata:
  annotations:
    sidelock.dev/injected: null
  generateName: agent-
  labels:
    app: agent
    sidelock.dev/inject: 'true'
spec:
  containers:
  - image: registry.example/agent:1
    name: agent
  hostNetwork: true
