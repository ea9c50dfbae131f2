# A web server that a Deployment creates, in a namespace with the label.
apiVersion: v1
kind: Pod
metadata:
  generateName: web-5d59d67564-
  labels: {app: web, pod-template-hash: 5d59d67564}
spec:
  serviceAccountName: web
  enableServiceLinks: true
  restartPolicy: Always
  containers:
    - name: web
      image: registry.example/web:1
      ports: [{name: http, containerPort: 8080, protocol: TCP}]
      env: [{name: LOCKS, value: "$(SIDELOCK_URL)/v1/claims"}]
      resources: {requests: {cpu: 100m}}
      volumeMounts:
        - {name: kube-api-access-x7k2p, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
  volumes:
    - name: kube-api-access-x7k2p
      projected:
        defaultMode: 420
        sources: [{serviceAccountToken: {expirationSeconds: 3607, path: token}}]
