# A lock store for Dapr. It uses a Sidelock sidecar that runs next to daprd with --redis 127.0.0.1:6379.
apiVersion: dapr.io/v1alpha1
kind: Component
metadata:
  name: lockstore
spec:
  type: lock.redis
  version: v1
  metadata:
  - name: redisHost
    value: 127.0.0.1:6379
  - name: redisPassword
    value: ""
