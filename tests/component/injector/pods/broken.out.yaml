# Injected
# sidelock: label sidelock.dev/inject ignored: "maybe" is neither "true" nor "false"
# sidelock: annotation sidelock.dev/inject ignored: use a label
# sidelock: unknown annotation "sidelock.dev/loglevel" ignored: use ttl, socket, redis, log-level, cpu-request, cpu-limit, memory-request, memory-limit, otlp-endpoint, otlp-protocol, otlp-secret, otlp-ca, trace-ratio, service-name
# sidelock: annotation sidelock.dev/ttl ignored: "10 seconds" is invalid: expected a number of seconds, or a number with ms, s, m or h, such as 500ms
# sidelock: annotation sidelock.dev/socket ignored: "/tmp/sidelock.sock" is invalid: expected true, or a path in a directory named sidelock, such as /run/sidelock/sidelock.sock
# sidelock: annotation sidelock.dev/log-level ignored: "verbose" is invalid: expected error, warn, info, debug, trace or off, or a list such as info,sidelock=debug
# sidelock: annotations sidelock.dev/cpu-request and sidelock.dev/cpu-limit ignored: the request is above the limit
# sidelock: annotation sidelock.dev/memory-limit ignored: "400m" is invalid: expected an amount from 16Mi to 64Gi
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
    sidelock.dev/cpu-limit: '1'
    sidelock.dev/cpu-request: '2'
    sidelock.dev/inject: 'true'
    sidelock.dev/injected: VERSION
    sidelock.dev/log-level: verbose
    sidelock.dev/loglevel: debug
    sidelock.dev/memory-limit: 400m
    sidelock.dev/socket: /tmp/sidelock.sock
    sidelock.dev/ttl: 10 seconds
    traffic.kuma.io/exclude-inbound-ports: 4567,4568,5628
    traffic.kuma.io/exclude-outbound-ports: 4567,4568,5626
    traffic.sidecar.istio.io/excludeInboundPorts: 4567,4568,5628
    traffic.sidecar.istio.io/excludeOutboundPorts: 4567,4568,5626
  labels:
    sidelock.dev/inject: maybe
  name: hasty
spec:
  containers:
  - env:
    - name: SIDELOCK_URL
      value: http://127.0.0.1:5625
    image: registry.example/hasty:1
    name: hasty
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
  volumes:
  - emptyDir:
      medium: Memory
      sizeLimit: 64Mi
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
