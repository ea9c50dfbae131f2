# Injected
# sidelock: with hostNetwork, the sidecar may not find the Sidelock cluster by name: set dnsPolicy to ClusterFirstWithHostNet
apiVersion: v1
kind: Pod
metadata:
  annotations:
    cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: sidelock-state,sidelock-socket
    config.linkerd.io/skip-outbound-ports: 4567,4568,5626
    sidelock.dev/ca: |
      -----BEGIN CERTIFICATE-----
      MAA=
      -----END CERTIFICATE-----
    sidelock.dev/injected: VERSION
    sidelock.dev/socket: /run/agent/sidelock/api.sock
    traffic.kuma.io/exclude-outbound-ports: 4567,4568,5626
    traffic.sidecar.istio.io/excludeOutboundPorts: 4567,4568,5626
  generateName: agent-
  labels:
    app: agent
    sidelock.dev/inject: 'true'
spec:
  containers:
  - env:
    - name: SIDELOCK_URL
      value: unix:/run/agent/sidelock/api.sock
    - name: SIDELOCK_SOCKET
      value: /run/agent/sidelock/api.sock
    image: registry.example/agent:1
    name: agent
    volumeMounts:
    - mountPath: /run/agent/sidelock
      name: sidelock-socket
  dnsPolicy: ClusterFirst
  hostNetwork: true
  initContainers:
  - args:
    - sidecar
    - --core
    - core-0.cores.sidelock.svc.cluster.local:5626,core-1.cores.sidelock.svc.cluster.local:5626,core-2.cores.sidelock.svc.cluster.local:5626
    - --name-prefix
    - shop/
    - --state-dir
    - /var/lib/sidelock
    - --socket
    - /run/agent/sidelock/api.sock
    - --socket-mode
    - '0666'
    - --http
    - none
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
    image: registry.example/sidelock:0.1.0
    livenessProbe:
      exec:
        command:
        - /sidelock
        - healthcheck
        - unix:/run/agent/sidelock/api.sock
      failureThreshold: 2
      periodSeconds: 30
      timeoutSeconds: 5
    name: sidelock
    resources:
      limits:
        memory: 128Mi
      requests:
        cpu: 10m
        memory: 32Mi
    restartPolicy: Always
    securityContext:
      allowPrivilegeEscalation: false
      capabilities:
        drop:
        - ALL
      readOnlyRootFilesystem: true
      runAsNonRoot: true
      seccompProfile:
        type: RuntimeDefault
    startupProbe:
      exec:
        command:
        - /sidelock
        - healthcheck
        - unix:/run/agent/sidelock/api.sock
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
    - mountPath: /run/agent/sidelock
      name: sidelock-socket
    - mountPath: /var/run/secrets/sidelock
      name: sidelock-identity
      readOnly: true
  volumes:
  - emptyDir:
      medium: Memory
      sizeLimit: 64Mi
    name: sidelock-state
  - emptyDir:
      medium: Memory
      sizeLimit: 1Mi
    name: sidelock-socket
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
