# A complete cluster for a trial: three nodes, two pods (an app with its sidecar), and Prometheus with the alerts.
#
#   docker compose -f docker/compose.yaml up --detach      builds the image the first time
#   docker compose -f docker/compose.yaml logs -f app-1 app-2
#
# The nodes' web pages are at http://127.0.0.1:5701/ui, :5702 and :5703, and Prometheus is at http://127.0.0.1:9090.
# For traces, run OTEL_EXPORTER_OTLP_ENDPOINT=http://collector:4318 docker compose -f docker/compose.yaml --profile traces up
# and open Jaeger at http://127.0.0.1:16686.
# For mutual TLS, add -f docker/compose.tls.yaml. Without it, everybody on the network `cluster` has full access.

x-hardened: &hardened
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  pids_limit: 256

x-sidelock: &sidelock
  <<: *hardened
  image: ${SIDELOCK_IMAGE:-sidelock:latest}

x-core: &core
  <<: *sidelock
  # Before a node stops, it hands over the leadership.
  stop_grace_period: 30s
  environment:
    SIDELOCK_DATA_DIR: /data
    SIDELOCK_GRPC: 0.0.0.0:5626
    SIDELOCK_HTTP: 0.0.0.0:5627
    SIDELOCK_PEERS: 1=core-1.cluster:5626,2=core-2.cluster:5626,3=core-3.cluster:5626
    # Without TLS, a node listens only on loopback, unless this is set.
    SIDELOCK_INSECURE_PLAINTEXT: "true"
    # This cluster is for trials: without their volumes, the nodes start anew, even beside sidecars of the former cluster.
    SIDELOCK_ABANDON_CLUSTER: any
    OTEL_EXPORTER_OTLP_ENDPOINT: ${OTEL_EXPORTER_OTLP_ENDPOINT:-}

x-sidecar: &sidecar
  <<: *sidelock
  command: [sidecar]
  # Longer than the sidecar's --drain-timeout.
  stop_grace_period: 30s

x-sidecar-environment: &sidecar-environment
  SIDELOCK_CORE: core-1.cluster:5626,core-2.cluster:5626,core-3.cluster:5626
  # Prometheus cannot reach the sidecar's API on loopback. This address has only probes and metrics.
  SIDELOCK_ADMIN: 0.0.0.0:5628
  SIDELOCK_STATE_DIR: /state
  OTEL_EXPORTER_OTLP_ENDPOINT: ${OTEL_EXPORTER_OTLP_ENDPOINT:-}

# Keeps a network namespace for an app and its sidecar, like the pause container of a Kubernetes pod. So each of the two can
# restart alone.
x-pod: &pod
  <<: *hardened
  image: ${APP_IMAGE:-docker.io/library/python:3.15-slim-bookworm}
  command: [sleep, infinity]
  user: "65534:65534"
  # Process 1 ignores SIGTERM by default.
  stop_signal: SIGKILL
  networks: [cluster]

x-app: &app
  <<: *hardened
  image: ${APP_IMAGE:-docker.io/library/python:3.15-slim-bookworm}
  command: [python3, /app.py]
  user: "65534:65534"
  volumes:
    - ./app.py:/app.py:ro

services:
  core-1:
    <<: *core
    # Builds the image for all nodes and sidecars. Parallel builds of one tag would collide.
    build:
      context: ..
      dockerfile: docker/Dockerfile
      args:
        BINARY: ${SIDELOCK_BINARY:-compiled}
    command: [core, --node-id, "1"]
    volumes: ["core-1:/data"]
    networks: {cluster: {aliases: [core-1.cluster, core-1.cell]}, outside: {}}
    ports: ["127.0.0.1:5701:5627"]
  core-2:
    <<: *core
    command: [core, --node-id, "2"]
    volumes: ["core-2:/data"]
    networks: {cluster: {aliases: [core-2.cluster, core-2.cell]}, outside: {}}
    ports: ["127.0.0.1:5702:5627"]
  core-3:
    <<: *core
    command: [core, --node-id, "3"]
    volumes: ["core-3:/data"]
    networks: {cluster: {aliases: [core-3.cluster, core-3.cell]}, outside: {}}
    ports: ["127.0.0.1:5703:5627"]

  pod-1:
    <<: *pod
  sidecar-1:
    <<: *sidecar
    network_mode: service:pod-1
    depends_on: [pod-1]
    volumes: ["sidecar-1:/state"]
    environment:
      <<: *sidecar-environment
      SIDELOCK_IDENTITY: app-1
  # The sidecar starts before the app and stops after it.
  app-1:
    <<: *app
    network_mode: service:pod-1
    depends_on:
      pod-1: {condition: service_started}
      sidecar-1: {condition: service_healthy}

  pod-2:
    <<: *pod
  sidecar-2:
    <<: *sidecar
    network_mode: service:pod-2
    depends_on: [pod-2]
    volumes: ["sidecar-2:/state"]
    environment:
      <<: *sidecar-environment
      SIDELOCK_IDENTITY: app-2
  app-2:
    <<: *app
    network_mode: service:pod-2
    depends_on:
      pod-2: {condition: service_started}
      sidecar-2: {condition: service_healthy}

  prometheus:
    <<: *hardened
    image: ${PROMETHEUS_IMAGE:-docker.io/prom/prometheus:v3.5.0}
    user: "65534:65534"
    command:
      - --config.file=/etc/prometheus/sidelock.yaml
      - --storage.tsdb.path=/prometheus
    volumes:
      - ./prometheus.yaml:/etc/prometheus/sidelock.yaml:ro
      - ../helm/sidelock/files/rules.yaml:/etc/prometheus/rules.yaml:ro
      - prometheus:/prometheus
    networks: [cluster, outside]
    ports: ["127.0.0.1:9090:9090"]
    healthcheck:
      test: [CMD, promtool, query, instant, "http://127.0.0.1:9090", vector(1)]
      interval: 5s
      timeout: 5s
      start_period: 10s

  collector:
    <<: *hardened
    profiles: [traces]
    image: ${COLLECTOR_IMAGE:-docker.io/otel/opentelemetry-collector:0.160.0}
    command: [--config=/etc/collector.yaml]
    volumes:
      - ./collector.yaml:/etc/collector.yaml:ro
    depends_on: [jaeger]
    networks: [cluster]
  jaeger:
    <<: *hardened
    profiles: [traces]
    image: ${JAEGER_IMAGE:-cr.jaegertracing.io/jaegertracing/jaeger:2.12.0}
    networks: [cluster, outside]
    ports: ["127.0.0.1:16686:16686"]

networks:
  # For nodes and pods, without internet access. Names like core-1.cluster exist only on this network.
  # Names like core-1.cell are deprecated: volumes of release 0.1 have them as the addresses of the members.
  cluster:
    internal: true
  # For the ports that are open on this machine.
  outside: {}

volumes:
  core-1: {}
  core-2: {}
  core-3: {}
  sidecar-1: {}
  sidecar-2: {}
  prometheus: {}
