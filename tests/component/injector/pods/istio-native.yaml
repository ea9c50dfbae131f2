# Istio with native sidecars. Its webhook has already changed the pod.
apiVersion: v1
kind: Pod
metadata:
  generateName: web-
  labels: {app: web, sidelock.dev/inject: "true", security.istio.io/tlsMode: istio}
  annotations:
    traffic.sidecar.istio.io/excludeOutboundPorts: "3306, 6379"
    sidecar.istio.io/status: '{"initContainers":["istio-init","istio-proxy"]}'
spec:
  initContainers:
    - name: istio-init
      image: docker.io/istio/proxyv2:1.27.1
      args: [istio-iptables, -p, "15001"]
    - name: istio-proxy
      image: docker.io/istio/proxyv2:1.27.1
      restartPolicy: Always
      env: [{name: PILOT_CERT_PROVIDER, value: istiod}]
    - name: migrate
      image: registry.example/migrate:1
  containers:
    - name: web
      image: registry.example/web:1
