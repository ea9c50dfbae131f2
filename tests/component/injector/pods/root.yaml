# A pod whose containers run as root, with resources for the pod as a whole.
apiVersion: v1
kind: Pod
metadata:
  name: tool
  labels: {sidelock.dev/inject: "true"}
spec:
  securityContext: {runAsUser: 0}
  resources: {requests: {cpu: 200m, memory: 256Mi}, limits: {memory: 256Mi}}
  containers:
    - name: tool
      image: registry.example/tool:1
      resources: {requests: {cpu: 200m, memory: 256Mi}}
