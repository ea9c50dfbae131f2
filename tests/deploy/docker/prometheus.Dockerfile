# Replaces docker.io/prom/prometheus where no image can be pulled. Contains Debian's Prometheus.
ARG BASE_IMAGE
FROM ${BASE_IMAGE}
COPY prometheus promtool /bin/
RUN install --directory --owner=65534 --group=65534 /prometheus && mkdir -p /etc/prometheus
USER 65534
ENTRYPOINT ["/bin/prometheus"]
