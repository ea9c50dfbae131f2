"""`https://`, and the credentials. The conformance scenario has the guide's proxy."""

import asyncio
import os
import ssl
import subprocess
import sys

import pytest
from relay import Relay, response
from sidelock import FOREVER, AsyncClient, Client, LockError
from waits import LONG, eventually, in_thread


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    folder = tmp_path_factory.mktemp("certificates")
    for it in ("proxy", "other"):
        command = f"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={it} -keyout {it}.key -out {it}.pem"
        subprocess.run([*command.split(), "-addext", "subjectAltName=IP:127.0.0.1"], cwd=folder, check=True, capture_output=True)
    (folder / "damaged.pem").write_text("-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n")
    return folder


@pytest.fixture
def proxy(url, files, monkeypatch):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files / "proxy.pem", files / "proxy.key")
    with Relay(url, context) as relay:
        monkeypatch.setenv("SIDELOCK_URL", relay.url)
        monkeypatch.setenv("SIDELOCK_API_CA_FILE", str(files / "proxy.pem"))
        yield relay


def test_tasks_use_a_bundle_from_windows(proxy, files, client, name):
    bundle = files / "bundle.pem"
    bundle.write_text("# Zürich\n".join((files / it).read_text() for it in ("other.pem", "proxy.pem")), "utf-8-sig", newline="\r\n")

    async def main():
        async with AsyncClient(ca_file=bundle).lock(name) as held:
            assert client.verify(name, held.token)

    asyncio.run(main())
    assert client.read(name).state == "free"


@pytest.mark.parametrize("ca_file", ["", "other.pem"])
def test_roots_of_the_system_count_only_without_a_file(proxy, files, ca_file):
    environment = os.environ | {"SSL_CERT_FILE": str(files / "proxy.pem"), "SIDELOCK_API_CA_FILE": ca_file and str(files / ca_file)}
    command = [sys.executable, "-B", "-c", "import sidelock; print(sidelock.Client().read('a').state)"]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=120)
    assert "cannot verify" in done.stderr if ca_file else done.stdout == "free\n"


@pytest.mark.parametrize(("host", "ca_file", "cause"), [
    ("127.0.0.1", "other.pem", "cannot verify the certificate"),
    ("localhost", "proxy.pem", "mismatch"),
    ("127.0.0.1", "missing.pem", "CA file .*missing.pem"),
    ("127.0.0.1", "damaged.pem", "CA file .*damaged.pem"),
    ("127.0.0.1", "proxy.key", "no PEM certificate"),
])
def test_untrusted_peer_ends_a_wait_and_gets_no_request(proxy, files, host, ca_file, cause):
    lock = Client(proxy.url.replace("127.0.0.1", host), ca_file=files / ca_file).lock("a", wait=FOREVER)
    with pytest.raises(LockError, match=cause) as refused:
        in_thread(lock.acquire).result(LONG)
    assert (refused.value.code, refused.value.retryable, proxy.heads) == ("sidecar-unreachable", False, [])


def test_port_without_tls_is_named(url):
    with pytest.raises(LockError, match="does not use TLS"):
        Client(url.replace("http", "https")).lock("a", wait=LONG).acquire()


def test_cut_stream_frees_no_lock(proxy, client, name):
    with Client().lock(name) as held:
        proxy.cut()
        eventually(lambda: sum("/events" in head for head in proxy.heads) > 1)
        deadline = held.deadline
        eventually(lambda: held.deadline > deadline)
        assert client.verify(name, held.token)
    assert all("X-Forwarded-Proto: https" in head for head in proxy.heads)


def test_wait_outlasts_the_errors_of_a_proxy(proxy, client, name):
    errors = [response(502), response(503, '{"code": 503}'), response(504, '{"code": "GatewayTimeout"}')]
    proxy.intercept = lambda head: head.startswith("PUT") and errors and errors.pop()
    with Client().lock(name, wait=LONG) as held:
        assert not errors and client.verify(name, held.token)


def test_option_precedes_variable_and_file_precedes_token(proxy, tmp_path, monkeypatch):
    def sent(**options):
        Client(**options).read("a")
        return proxy.heads[-1].partition("Bearer ")[2].partition("\r\n")[0]

    (file := tmp_path / "token").write_text("file\n")
    monkeypatch.setenv("SIDELOCK_API_TOKEN", " variable\n")
    assert sent() == "variable"
    monkeypatch.setenv("SIDELOCK_API_TOKEN_FILE", str(file))
    assert (sent(), sent(api_token="option"), sent(api_token="option", token_file=file)) == ("file", "option", "file")


@pytest.mark.parametrize("options", [
    {"api_token": "secret\r\nX: y"}, {"url": "https://me:secret@localhost"}, {"url": "https://localhost/path"}, {"url": "https://localhost:x"},
])
def test_bad_setting_is_refused_without_its_secret(options):
    with pytest.raises(LockError, match="must") as refused:
        Client(**options)
    assert "secret" not in str(refused.value)
