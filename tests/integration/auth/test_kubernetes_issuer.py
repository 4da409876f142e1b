"""Keys from a stand-in for Kubernetes' API server, which alone may see the pod's token."""

import json
import shutil
import ssl
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from cluster.auth.issuers import Issuer
from node.broker.auth.discovery import DISCOVERY_PATH, KUBERNETES_KEYS_PATH, download_key_set
from plait.wire.errors import BadRequest
from replication.runtime.download import download, download_from_kubernetes
from tests.integration.auth.identity import Provider
from tests.integration.secured import Authority


class ApiServer(BaseHTTPRequestHandler):
    def do_GET(self):
        server = self.server
        server.logins.append(self.headers["Authorization"])
        discovery = json.dumps({"issuer": server.other_url, "jwks_uri": f"{server.other_url}/keys"})
        body = {DISCOVERY_PATH: discovery, KUBERNETES_KEYS_PATH: "the keys"}[self.path]
        self.wfile.write(f"HTTP/1.0 {server.status} -\r\nLocation: {server.other_url}\r\n\r\n{body}".encode())


@pytest.fixture
def api(tmp_path, monkeypatch):
    """The issuer's URL, its `jwks_uri`, redirects and the proxy all lead to a server that must get no request."""
    authority = Authority(tmp_path, "ca")
    shutil.copy(authority.file, tmp_path / "ca.crt")
    (tmp_path / "token").write_text("first\n")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(authority.issue("api"))
    with Provider().serving() as other, HTTPServer(("127.0.0.1", 0), ApiServer) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        server.other_url = other.url
        server.status = 200
        server.logins = []
        monkeypatch.setattr("replication.runtime.download.SERVICE_ACCOUNT", tmp_path)
        monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")
        monkeypatch.setenv("KUBERNETES_SERVICE_PORT", str(server.server_port))
        monkeypatch.setenv("https_proxy", other.url)
        monkeypatch.setenv("no_proxy", "")
        threading.Thread(target=server.serve_forever, args=(0.02,)).start()
        yield server
        server.shutdown()
    assert other.requests == []


async def fetch(url, kubernetes=True):
    issuer = Issuer("pods", url, "plait", kubernetes=kubernetes)
    return await download_key_set(issuer, download, download_from_kubernetes)


async def test_keys_come_from_the_api_server_with_the_current_token(api, tmp_path):
    assert await fetch(api.other_url) == b"the keys"
    (tmp_path / "token").write_text("second")
    with pytest.raises(BadRequest, match=f"name it '{api.other_url}'"):
        await fetch(f"{api.other_url}/mistake")
    assert api.logins == ["Bearer first", "Bearer first", "Bearer second"]


async def test_redirect_or_refusal_is_reported(api):
    for api.status in (302, 403):
        with pytest.raises(BadRequest, match=f"status {api.status}"):
            await fetch(api.other_url)


async def test_server_of_another_ca_gets_no_token(api, tmp_path):
    shutil.copy(Authority(tmp_path, "other").file, tmp_path / "ca.crt")
    with pytest.raises(BadRequest, match="certificate"):
        await fetch(api.other_url)
    assert api.logins == []


async def test_ordinary_issuer_gets_no_token(api, tmp_path, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.crt"))
    with pytest.raises(BadRequest, match="use that URL"):
        await fetch(f"https://127.0.0.1:{api.server_port}", kubernetes=False)
    assert api.logins == [None]


async def test_node_without_a_service_account_says_so(api, tmp_path, monkeypatch):
    (tmp_path / "token").unlink()
    with pytest.raises(BadRequest, match=r"No such file.*service account"):
        await fetch(api.other_url)
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST")
    with pytest.raises(BadRequest, match="not in a pod"):
        await fetch(api.other_url)
