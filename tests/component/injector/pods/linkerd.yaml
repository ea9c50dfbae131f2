# Linkerd with native sidecars. The pod excludes ports of its own.
apiVersion: v1
kind: Pod
metadata:
  generateName: web-
  labels: {app: web, sidelock.dev/inject: "true", linkerd.io/control-plane-ns: linkerd}
  annotations:
    linkerd.io/inject: enabled
    config.linkerd.io/skip-outbound-ports: 25,5600-5700
    config.linkerd.io/skip-inbound-ports: "9090"
spec:
  initContainers:
    - name: linkerd-init
      image: cr.l5d.io/linkerd/proxy-init:v2.4.1
    - name: linkerd-proxy
      image: cr.l5d.io/linkerd/proxy:stable-2.18
      restartPolicy: Always
  containers:
    - name: web
      image: registry.example/web:1
