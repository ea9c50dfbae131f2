# All annotations for the sidecar are invalid. The pod still gets one.
apiVersion: v1
kind: Pod
metadata:
  name: hasty
  labels: {sidelock.dev/inject: "maybe"}
  annotations:
    sidelock.dev/inject: "true"
    sidelock.dev/ttl: 10 seconds
    sidelock.dev/socket: /tmp/sidelock.sock
    sidelock.dev/loglevel: debug
    sidelock.dev/log-level: verbose
    sidelock.dev/memory-limit: 400m
    sidelock.dev/cpu-request: "2"
    sidelock.dev/cpu-limit: "1"
spec:
  containers:
    - name: hasty
      image: registry.example/hasty:1
