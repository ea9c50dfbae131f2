# The pod of host-network.yaml without a socket. It gets no sidecar.
apiVersion: v1
kind: Pod
metadata:
  generateName: agent-
  labels: {app: agent, sidelock.dev/inject: "true"}
spec:
  hostNetwork: true
  containers:
    - name: agent
      image: registry.example/agent:1
