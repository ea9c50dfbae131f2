"""A sidecar behind the guide's three proxies, for the steps about HTTPS."""

import contextlib

# `run` puts this on the path.
from proxies import PROXIES, Proxy, write_certificates  # type: ignore[import-not-found]


class ProxiedSidecar:
    """`sidecar` is the address of a running one."""

    def __init__(self, stack: contextlib.ExitStack, binary: str, directory: str, sidecar: str) -> None:
        hosts = {"right": "127.0.0.1", "misnamed": "other.example"}
        folders = {name: write_certificates(binary, f"{directory}/{name}", host) for name, host in hosts.items()}
        self.ca_files = {name: f"{folder}/ca.pem" for name, folder in folders.items()}
        self._proxies = {it.__name__: stack.enter_context(Proxy(it, folders["right"], sidecar)) for it in PROXIES}
        misnamed = stack.enter_context(Proxy(PROXIES[0], folders["misnamed"], sidecar))
        self.urls = {name: f"https://127.0.0.1:{it.port}" for name, it in (self._proxies | {"misnamed": misnamed}).items()}

    def stop_proxies(self) -> None:
        for proxy in self._proxies.values():
            proxy.kill()

    def restart_proxies(self, timeout_s: int | None) -> None:
        for proxy in self._proxies.values():
            proxy.restart(timeout_s)
