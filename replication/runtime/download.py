"""Downloads the small documents in which identity providers publish their keys."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from urllib.parse import urlsplit

import trio

from plait.wire.addresses import join_address
from plait.wire.tls import client_context

BYTES_MAX = 1 << 20
SILENCE_S = 10
"""The socket timeout: how long the server may send nothing."""
LOOPBACK = ("localhost", "127.0.0.1", "::1")
SERVICE_ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")


async def download(url: str) -> bytes:
    """Return the body at a URL. Raises OSError. The caller sets the deadline."""
    return await _in_thread(_get_from_web, url)


async def download_from_kubernetes(path: str) -> bytes:
    """Like `download`, for a path on the Kubernetes API server.

    The request carries the pod's token, so the host comes only from the pod's environment variables.
    """
    assert path.startswith("/"), "anything else could change the URL's host"
    return await _in_thread(_get_from_kubernetes, path)


async def _in_thread(get: Callable[[str], bytes], location: str) -> bytes:
    # A limiter of its own, so that a hung provider takes no thread from storage.
    return await trio.to_thread.run_sync(get, location, abandon_on_cancel=True, limiter=trio.CapacityLimiter(1))


def _get_from_web(url: str) -> bytes:
    try:
        parts = urlsplit(url)
    except ValueError:
        raise OSError("the URL is invalid") from None
    is_local = parts.hostname in LOOPBACK
    if parts.scheme != "https" and not (parts.scheme == "http" and is_local):
        raise OSError("only https:// is allowed, or http:// on localhost")
    return _get(url, {}, ca_file=None, uses_proxy=not is_local)


def _get_from_kubernetes(path: str) -> bytes:
    host = os.environ.get("KUBERNETES_SERVICE_HOST", "")
    port = os.environ.get("KUBERNETES_SERVICE_PORT", "")
    if not host or not port.isdecimal():
        raise OSError("this node is not in a pod: KUBERNETES_SERVICE_HOST or KUBERNETES_SERVICE_PORT is not set")
    token = (SERVICE_ACCOUNT / "token").read_text("latin-1").strip()  # each time, because the kubelet replaces it
    return _get(
        f"https://{join_address(host, int(port))}{path}",
        {"Authorization": f"Bearer {token}"},
        ca_file=str(SERVICE_ACCOUNT / "ca.crt"),
        uses_proxy=False,
    )


def _get(url: str, headers: dict[str, str], *, ca_file: str | None, uses_proxy: bool) -> bytes:
    """Send a GET request.

    The opener has no handler for redirects, on purpose: one could lead to plaintext, or take `headers` elsewhere.
    """
    from http.client import HTTPException
    from urllib import request

    try:
        get = request.Request(url, headers={"User-Agent": "plait", **headers})
        opener = request.OpenerDirector()
        opener.add_handler(request.ProxyHandler(None if uses_proxy else {}))  # None: from the environment
        opener.add_handler(request.HTTPHandler())
        if get.type == "https":
            opener.add_handler(request.HTTPSHandler(context=client_context(ca_file)))
        with opener.open(get, timeout=SILENCE_S) as response:
            if response.status != 200:
                raise OSError(f"the response has status {response.status}")
            body = bytes(response.read(BYTES_MAX + 1))
    except (HTTPException, ValueError, OverflowError) as error:
        raise OSError(f"the URL or the response is invalid ({type(error).__name__})") from None
    if len(body) > BYTES_MAX:
        raise OSError(f"the response has more than {BYTES_MAX:,} bytes")
    return body
