# The image of Sidelock. Contains the binary, its shared libraries and a user, but no shell and no package manager.
#
#   docker build -f docker/Dockerfile -t sidelock .                                     compiles Sidelock: half an hour on two cores
#   docker build -f docker/Dockerfile -t sidelock --build-arg BINARY=prebuilt .         copies bin/sidelock-release (`make release`)
#   docker build -f docker/Dockerfile --target symbols --output symbols .               writes the debug symbols
#
# The same binary gives the same layers, because every file gets the time SOURCE_DATE_EPOCH. To reproduce them later too, name
# both base images by digest (NAME@sha256:...). BuildKit before 0.11 writes the time of the build into the image's
# configuration. Needs BuildKit (Docker 20.10 or newer), which builds only the necessary stages.

# In this image, Sidelock is compiled. Needs Rust from rustup, binutils and apt.
ARG BUILD_IMAGE=docker.io/library/rust:1.100.1-slim-bookworm
# From this image come the shared libraries. Must have the same release of Debian.
ARG BASE_IMAGE=docker.io/library/debian:12.12-slim
# `compiled` or `prebuilt`.
ARG BINARY=compiled

FROM ${BUILD_IMAGE} AS compiled
RUN apt-get update \
    && apt-get install -y --no-install-recommends g++ libclang-dev npm python3
WORKDIR /build
COPY Cargo.toml Cargo.lock ./
COPY .cargo .cargo
COPY src src
# The binary contains these examples.
COPY openapi/examples.json openapi/
# Cargo needs all members of the workspace, even those that it does not compile.
COPY loadtest loadtest
COPY tests/simulation/formal tests/simulation/formal
COPY tests/simulation/quorum tests/simulation/quorum
COPY tests/testkit tests/testkit
COPY tests/tidy tests/tidy
# The time of files that the binary contains.
ARG SOURCE_DATE_EPOCH=0
ARG REVISION
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/build/target \
    SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH} SIDELOCK_COMMIT=${REVISION} cargo build --locked --release --package sidelock --bin sidelock \
    && install -D target/release/sidelock /out/sidelock
COPY scripts/packaging/notices scripts/packaging/
COPY scripts/packaging/third_party scripts/packaging/third_party
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/root/.cache/sidelock scripts/packaging/notices /out

FROM ${BUILD_IMAGE} AS prebuilt
# The binary must be linked against a C library that is not newer than that of BASE_IMAGE.
COPY bin/sidelock-release /out/sidelock
COPY bin/THIRD-PARTY-NOTICES /out/

FROM ${BINARY} AS stripped
RUN cd /out \
    && objcopy --only-keep-debug sidelock sidelock.debug \
    && objcopy --strip-all --add-gnu-debuglink=sidelock.debug sidelock

FROM scratch AS symbols
COPY --from=stripped /out/sidelock.debug /

FROM ${BASE_IMAGE} AS rootfs
COPY --from=stripped /out/sidelock /out/THIRD-PARTY-NOTICES /in/
COPY LICENSE docker/rootfs.sh /in/
ARG SOURCE_DATE_EPOCH=0
RUN sh /in/rootfs.sh /in /rootfs /writable "${SOURCE_DATE_EPOCH}"

FROM scratch AS image
ARG VERSION=unknown
ARG REVISION=unknown
LABEL org.opencontainers.image.title="sidelock" \
      org.opencontainers.image.description="Distributed locks for any service, in any language, over http://localhost:5625" \
      org.opencontainers.image.url="https://sidelock.dev" \
      org.opencontainers.image.documentation="https://sidelock.dev/docs" \
      org.opencontainers.image.licenses="Apache-2.0" \
      org.opencontainers.image.version="${VERSION}" \
      org.opencontainers.image.revision="${REVISION}"
COPY --from=rootfs /rootfs/ /
# New volumes get the owner of the directory on which they are mounted.
COPY --from=rootfs --chown=65532:65532 /writable/ /
# A number, because Kubernetes needs one to check runAsNonRoot.
USER 65532:65532
# Nodes: 5626 (gRPC) and 5627 (HTTP for operators). Sidecars: 5628 (--admin). Their API stays on loopback.
EXPOSE 5626 5627 5628
# Checks whether the process is alive, not whether it is ready: restarts do not help against a lost quorum.
HEALTHCHECK --interval=5s --timeout=3s --start-period=10s --retries=3 CMD ["/sidelock", "healthcheck"]
ENTRYPOINT ["/sidelock"]
CMD ["help"]
