# Injected
apiVersion: v1
kind: Pod
metadata:
  annotations:
    cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: scratch,sidelock-state,sidelock-socket
    config.linkerd.io/skip-inbound-ports: 4567,4568,5628
    config.linkerd.io/skip-outbound-ports: 4567,4568,5626
    sidelock.dev/ca: |
      -----BEGIN CERTIFICATE-----
      MAA=
      -----END CERTIFICATE-----
    sidelock.dev/cpu-limit: '1'
    sidelock.dev/cpu-request: 50m
    sidelock.dev/injected: VERSION
    sidelock.dev/log-level: info,sidelock::sidecar=debug
    sidelock.dev/memory-limit: 64Mi
    sidelock.dev/memory-request: 64Mi
    sidelock.dev/socket: 'true'
    sidelock.dev/ttl: 20s
    traffic.kuma.io/exclude-inbound-ports: 4567,4568,5628
    traffic.kuma.io/exclude-outbound-ports: 4567,4568,5626
    traffic.sidecar.istio.io/excludeInboundPorts: 4567,4568,5628
    traffic.sidecar.istio.io/excludeOutboundPorts: 4567,4568,5626
  generateName: report-28401234-
  labels:
    job-name: report
    sidelock.dev/inject: 'true'
spec:
  containers:
  - env:
    - name: SIDELOCK_URL
      value: unix:/run/sidelock/sidelock.sock
    - name: SIDELOCK_SOCKET
      value: /run/sidelock/sidelock.sock
    image: registry.example/report:1
    name: report
    volumeMounts:
    - mountPath: /scratch
      name: scratch
    - mountPath: /run/sidelock
      name: sidelock-socket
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
    - /run/sidelock/sidelock.sock
    - --socket-mode
    - '0666'
    - --admin
    - '[::]:5628'
    - --session-ttl
    - 20s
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
    - name: SIDELOCK_LOG
      value: info,sidelock::sidecar=debug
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
    resources:
      limits:
        cpu: '1'
        memory: 64Mi
      requests:
        cpu: 50m
        memory: 64Mi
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
    - mountPath: /run/sidelock
      name: sidelock-socket
    - mountPath: /var/run/secrets/sidelock
      name: sidelock-identity
      readOnly: true
  - command:
    - sidelock
    - run
    - migrations/report
    - --
    - /migrate
    env:
    - name: SIDELOCK_URL
      value: unix:/run/sidelock/sidelock.sock
    - name: SIDELOCK_SOCKET
      value: /run/sidelock/sidelock.sock
    image: registry.example/migrate:1
    name: migrate
    volumeMounts:
    - mountPath: /run/sidelock
      name: sidelock-socket
  restartPolicy: Never
  volumes:
  - emptyDir: {}
    name: scratch
  - emptyDir:
      medium: Memory
      sizeLimit: 32Mi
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
