# A Job whose init container takes a lock for its migration, with a socket and all other annotations.
apiVersion: v1
kind: Pod
metadata:
  generateName: report-28401234-
  labels: {job-name: report, sidelock.dev/inject: "true"}
  annotations:
    sidelock.dev/socket: "true"
    sidelock.dev/ttl: 20s
    sidelock.dev/log-level: info,sidelock::sidecar=debug
    sidelock.dev/cpu-request: 50m
    sidelock.dev/cpu-limit: "1"
    sidelock.dev/memory-request: 64Mi
    sidelock.dev/memory-limit: 64Mi
    cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: scratch
spec:
  restartPolicy: Never
  initContainers:
    - name: migrate
      image: registry.example/migrate:1
      command: [sidelock, run, migrations/report, --, /migrate]
  containers:
    - name: report
      image: registry.example/report:1
      volumeMounts: [{name: scratch, mountPath: /scratch}]
  volumes: [{name: scratch, emptyDir: {}}]
