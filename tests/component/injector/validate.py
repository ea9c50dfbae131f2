"""Checks the injected pods (pods/*.out.yaml) against the schemas of all supported versions of Kubernetes. An unknown field
is an error.

    python validate.py [FOLDER]
"""

import sys
from pathlib import Path

import kubernetes_validate
import yaml
from kubernetes_validate.utils import all_versions

# The first versions with native sidecars, and with resources for a pod as a whole.
NATIVE_SIDECARS = (1, 29)
POD_RESOURCES = (1, 32)


def supported_versions():
    """The supported versions for which there are schemas, oldest first."""
    known = {tuple(map(int, version.split(".")[:2])) for version in all_versions()}
    return sorted(version for version in known if version >= NATIVE_SIDECARS)


def validation_error(pod, version):
    """The error of a pod in a version of Kubernetes, or None."""
    try:
        kubernetes_validate.validate(pod, ".".join(map(str, version)), strict=True)
    except kubernetes_validate.ValidationError as error:
        return f"{'/'.join(map(str, error.path))}: {error.message[:200]}"
    return None


def main():
    folder = Path(sys.argv[1] if len(sys.argv) > 1 else Path(__file__).parent / "pods")
    pods = {path.name: yaml.safe_load(path.read_text()) for path in sorted(folder.glob("*.out.yaml"))}
    supported = supported_versions()
    if len(pods) < 8 or len(supported) < 4:
        sys.exit(f"only {len(pods)} pods and {len(supported)} versions")
    # Make sure that the schemas reject unknown fields.
    broken = yaml.safe_load((folder / "web.out.yaml").read_text())
    broken["spec"]["initContainers"][0]["restartPolice"] = "Always"
    if validation_error(broken, supported[-1]) is None:
        sys.exit("the schemas accept an unknown field")
    passed, failed = 0, 0
    for name, pod in pods.items():
        for version in supported:
            if "resources" in pod["spec"] and version < POD_RESOURCES:
                continue
            error = validation_error(pod, version)
            if error is None:
                passed += 1
            else:
                failed += 1
                print(f"{name}, Kubernetes {version[0]}.{version[1]}: {error}")
    print(f"{passed} passed, {failed} failed")
    sys.exit(1 if failed else 0)


main()
