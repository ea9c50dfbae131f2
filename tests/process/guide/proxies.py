"""Reverse proxies with the configurations in docs/guide/proxies. Only addresses and paths are replaced."""

import contextlib
import socket
import ssl
from pathlib import Path

import pages
from copies import Wrong, starting
from pykit import Process, call, clean_environment, reserve_port, run

PUBLIC_NAME = "locks.example"


def configuration(name, replacements):
    text = Path(pages.GUIDE, "proxies", name).read_text()
    for old, new in replacements.items():
        if old not in text:
            raise Wrong(f"the guide's {name} does not contain {old!r}")
        text = text.replace(old, new)
    return text


def nginx(folder, port, sidecar):
    server = configuration("nginx.conf", {"listen 443": f"listen 127.0.0.1:{port}", "/etc/nginx": str(folder), "127.0.0.1:5625": sidecar})
    paths = "".join(f"{it}_temp_path {folder}/{it}; " for it in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    main = f"daemon off; master_process off; pid {folder}/pid; events {{}}"
    (folder / "nginx.conf").write_text(f"{main}\nhttp {{ access_log off; {paths}\n{server}}}\n")
    return ["nginx", "-e", "stderr", "-c", folder / "nginx.conf"]


def haproxy(folder, port, sidecar):
    replacements = {"bind :443": f"bind 127.0.0.1:{port}", "/etc/haproxy": str(folder), "127.0.0.1:5625": sidecar}
    (folder / "haproxy.cfg").write_text(configuration("haproxy.cfg", replacements))
    # Without -n, HAProxy allocates memory for as many connections as the limit on open files allows.
    return ["haproxy", "-db", "-n", "100", "-f", folder / "haproxy.cfg"]


def envoy(folder, port, sidecar):
    replacements = {
        "0.0.0.0, port_value: 443": f"127.0.0.1, port_value: {port}", "/etc/envoy": str(folder),
        "127.0.0.1:5625": sidecar, "port_value: 5625": f"port_value: {sidecar.split(':')[1]}",
    }
    (folder / "envoy.yaml").write_text(configuration("envoy.yaml", replacements))
    return ["envoy", "-c", folder / "envoy.yaml", "--concurrency", "1", "--disable-hot-restart", "--log-level", "warning"]


class Proxy(Process):
    """`configure` is one of the functions above. With the variables in `for_curl`, curl finds the proxy at PUBLIC_NAME."""

    def __init__(self, configure, binary, folder, sidecar):
        folder, self.port = Path(folder), reserve_port()
        run(binary, "certs", "--out", folder, "--host", f"{PUBLIC_NAME},127.0.0.1")
        for name, target in {"locks.pem": "core.pem", "locks-key.pem": "core-key.pem", "locks.pem.key": "core-key.pem"}.items():
            (folder / name).symlink_to(target)
        (folder / ".curlrc").write_text(f'connect-to = "::127.0.0.1:{self.port}"\ncacert = "{folder}/ca.pem"\n')
        self.for_curl = {"CURL_HOME": str(folder), "LOCKS_URL": f"https://{PUBLIC_NAME}"}
        self._tls = ssl.create_default_context(cafile=folder / "ca.pem")
        super().__init__(configure.__name__, configure(folder, self.port, sidecar), folder / "log", clean_environment())

    def __enter__(self):
        with starting(self):
            self.start()
        self.wait_for("the port", self._is_listening)
        return self

    def __exit__(self, *_):
        self.kill()

    def _is_listening(self):
        with contextlib.suppress(ConnectionRefusedError), socket.create_connection(("127.0.0.1", self.port), timeout=30):
            return True
        return False

    def call(self, method, path, body=None, headers=()):
        return call(f"127.0.0.1:{self.port}", method, path, body, headers, tls=self._tls)
