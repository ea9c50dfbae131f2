# A pod of a StatefulSet that complies with the restricted Pod Security Standard.
apiVersion: v1
kind: Pod
metadata:
  name: db-0
  labels: {app: db, sidelock.dev/inject: "true"}
  annotations: {}
spec:
  automountServiceAccountToken: false
  securityContext:
    runAsNonRoot: true
    runAsUser: 1000
    fsGroup: 1000
    seccompProfile: {type: RuntimeDefault}
  containers:
    - name: db
      image: registry.example/db:1
      securityContext:
        allowPrivilegeEscalation: false
        capabilities: {drop: [ALL]}
      volumeMounts: [{name: data, mountPath: /data}]
  volumes:
    - name: data
      persistentVolumeClaim: {claimName: data-db-0}
