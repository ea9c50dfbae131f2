# Injected
apiVersion: v1
kind: Pod
metadata:
  annotations:
    cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: sidelock-state
    config.linkerd.io/skip-inbound-ports: 4567,4568,5628
    config.linkerd.io/skip-outbound-ports: 4567,4568,5626
    sidelock.dev/ca: |
      -----BEGIN CERTIFICATE-----
      MAA=
      -----END CERTIFICATE-----
    sidelock.dev/injected: VERSION
    traffic.kuma.io/exclude-inbound-ports: 4567,4568,5628
    traffic.kuma.io/exclude-outbound-ports: 4567,4568,5626
    traffic.sidecar.istio.io/excludeInboundPorts: 4567,4568,5628
    traffic.sidecar.istio.io/excludeOutboundPorts: 4567,4568,5626
  labels:
    sidelock.dev/inject: 'true'
  name: tool
spec:
  containers:
  - env:
    - name: SIDELOCK_URL
      value: http://127.0.0.1:5625
    image: registry.example/tool:1
    name: tool
    resources:
      requests:
        cpu: 200m
        memory: 256Mi
  initContainers:
  - args:
    - sidecar
    - --core
    - core-0.cores.sidelock.svc.cluster.local:5626,core-1.cores.sidelock.svc.cluster.local:5626,core-2.cores.sidelock.svc.cluster.local:5626
    - --name-prefix
    - shop/
    - --state-dir
    - /var/lib/sidelock
    - --admin
    - '[::]:5628'
    - --tls-ca
    - /var/run/secrets/sidelock/ca.pem
    - --token-file
    - /var/run/secrets/sidelock/token
    env:
    - name: POD_NAME
      valueFrom:
        fieldRef:
          apiVersion: v1
          fieldPath: metadata.name
    - name: SIDELOCK_IDENTITY
      value: shop/$(POD_NAME)
    - name: SIDELOCK_MEMORY_SHARE
      value: 128Mi
    image: registry.example/sidelock:0.1.0
    livenessProbe:
      exec:
        command:
        - /sidelock
        - healthcheck
        - http://127.0.0.1:5628
      failureThreshold: 2
      periodSeconds: 30
      timeoutSeconds: 5
    name: sidelock
    ports:
    - containerPort: 5628
      name: sidelock-admin
      protocol: TCP
    restartPolicy: Always
    securityContext:
      allowPrivilegeEscalation: false
      capabilities:
        drop:
        - ALL
      readOnlyRootFilesystem: true
      runAsNonRoot: true
      runAsUser: 65532
      seccompProfile:
        type: RuntimeDefault
    startupProbe:
      exec:
        command:
        - /sidelock
        - healthcheck
        - http://127.0.0.1:5628
      failureThreshold: 120
      periodSeconds: 1
      timeoutSeconds: 5
    terminationMessagePolicy: FallbackToLogsOnError
    volumeMounts:
    - mountPath: /var/lib/sidelock
      name: sidelock-state
    - mountPath: /var/run/secrets/kubernetes.io/serviceaccount
      name: sidelock-state
      readOnly: true
      subPath: nothing
    - mountPath: /var/run/secrets/sidelock
      name: sidelock-identity
      readOnly: true
  resources:
    limits:
      memory: 256Mi
    requests:
      cpu: 200m
      memory: 256Mi
  securityContext:
    runAsUser: 0
  volumes:
  - emptyDir:
      medium: Memory
      sizeLimit: 1Gi
    name: sidelock-state
  - name: sidelock-identity
    projected:
      sources:
      - serviceAccountToken:
          audience: sidelock
          expirationSeconds: 3600
          path: token
      - downwardAPI:
          items:
          - fieldRef:
              apiVersion: v1
              fieldPath: metadata.annotations['sidelock.dev/ca']
            path: ca.pem
