"""Builds docker/Dockerfile from an existing binary and existing base images."""

EPOCH = 1_700_000_000  # the time of every file in the image
BUILD_MAX = 600.0  # seconds


def build(docker, context, base, *more):
    """Builds without a cache."""
    docker(
        "build", "--file", f"{context}/docker/Dockerfile", "--no-cache", "--progress", "plain",
        "--build-arg", "BINARY=prebuilt", "--build-arg", f"BUILD_IMAGE={base}", "--build-arg", f"BASE_IMAGE={base}",
        "--build-arg", f"SOURCE_DATE_EPOCH={EPOCH}", "--build-arg", "VERSION=test", *more, context, patience=BUILD_MAX,
    )


def health(docker, container):
    """The status of the container's health check."""
    return docker.inspect(container)["State"].get("Health", {}).get("Status")
