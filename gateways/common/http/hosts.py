"""The Host check against DNS rebinding.

A web page can point its own domain at this machine, and the browser then treats the broker as that page's origin.
Such a request still names the page's domain in Host.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Collection
from contextlib import suppress

from gateways.common.http.messages import Headers
from plait.wire.addresses import split_address


def host_name(headers: Headers) -> str:
    """Return the Host header in lower case, without its port, brackets or final dot."""
    host = headers.get(b"host", b"").decode("latin-1").lower()
    with suppress(ValueError):  # a malformed header stays as it is, and so names no trusted host
        host, _ = split_address(host, default_port=80)
    return host.removesuffix(".")


def is_trusted_host(name: str, allowed: Collection[str]) -> bool:
    """Return whether a host name is one of `allowed`, or one that no DNS server can redirect."""
    if name in allowed or name == "localhost" or name.endswith(".localhost"):
        return True
    try:
        ipaddress.ip_address(name)
    except ValueError:
        return False
    return True
