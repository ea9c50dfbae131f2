# An agent that runs on each machine and uses its network.
apiVersion: v1
kind: Pod
metadata:
  generateName: agent-
  labels: {app: agent, sidelock.dev/inject: "true"}
  annotations: {sidelock.dev/socket: /run/agent/sidelock/api.sock}
spec:
  hostNetwork: true
  dnsPolicy: ClusterFirst
  containers:
    - name: agent
      image: registry.example/agent:1
