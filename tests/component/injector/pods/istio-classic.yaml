# Istio without native sidecars redirects the traffic after the pod's own init containers.
apiVersion: v1
kind: Pod
metadata:
  generateName: web-
  labels: {app: web, sidelock.dev/inject: "true"}
spec:
  initContainers:
    - name: migrate
      image: registry.example/migrate:1
    - name: istio-init
      image: docker.io/istio/proxyv2:1.24.0
  containers:
    - name: web
      image: registry.example/web:1
    - name: istio-proxy
      image: docker.io/istio/proxyv2:1.24.0
