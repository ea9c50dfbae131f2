# Adds mutual TLS between nodes and sidecars to docker/compose.yaml, with certificates for a trial.
#
#   tls="-f docker/compose.yaml -f docker/compose.tls.yaml"
#   docker compose $tls run --rm certs           run this once: creates the certificates in the volume `certs`
#   docker compose $tls up --detach
#
# To use your own certificates, copy ca.pem, core.pem, core-key.pem, and a certificate and key for each sidecar to this volume.
# They must be readable for user 65532. Processes read replaced files without a restart.

x-core: &core
  environment:
    SIDELOCK_TLS_CERT: /certs/core.pem
    SIDELOCK_TLS_KEY: /certs/core-key.pem
    SIDELOCK_TLS_CA: /certs/ca.pem
    # Unset here, because nodes with TLS need no permission to listen on all addresses.
    SIDELOCK_INSECURE_PLAINTEXT:
  volumes: ["certs:/certs:ro"]

services:
  certs:
    image: ${SIDELOCK_IMAGE:-sidelock:latest}
    profiles: [certs]
    command:
      - certs
      - --out=/certs
      # The last two are for health checks and commands inside a node's container.
      - --host=core-1.cluster,core-2.cluster,core-3.cluster,core-1.cell,core-2.cell,core-3.cell,localhost,127.0.0.1
      - --sidecar=app-1,app-2
    network_mode: none
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    volumes: ["certs:/certs"]

  core-1:
    <<: *core
  core-2:
    <<: *core
  core-3:
    <<: *core

  sidecar-1:
    environment:
      SIDELOCK_TLS_CERT: /certs/app-1.pem
      SIDELOCK_TLS_KEY: /certs/app-1-key.pem
      SIDELOCK_TLS_CA: /certs/ca.pem
    volumes: ["certs:/certs:ro"]
  sidecar-2:
    environment:
      SIDELOCK_TLS_CERT: /certs/app-2.pem
      SIDELOCK_TLS_KEY: /certs/app-2-key.pem
      SIDELOCK_TLS_CA: /certs/ca.pem
    volumes: ["certs:/certs:ro"]

  prometheus:
    volumes:
      - ./prometheus.tls.yaml:/etc/prometheus/sidelock.yaml:ro
      - certs:/certs:ro

volumes:
  certs: {}
