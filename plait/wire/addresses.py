"""Addresses as text: "host:port", with brackets around an IPv6 host."""

from __future__ import annotations

PORT_MAX = 65_535
STALE_ADDRESS_MS = 40_000
"""For how long after a node's restart a Kafka client may still be connecting to its previous IP address.

Nothing answers at the address of a deleted pod. librdkafka waits for 30 s, and DNS may be a few seconds behind.
"""


def split_address(text: str, default_port: int | None = None) -> tuple[str, int]:
    """Parse "HOST:PORT" or "[IPV6]:PORT" into (host, port). The host may be empty. Raises ValueError.

    With `default_port`, the port may be left out.
    """
    if default_port is not None and (":" not in text or text.endswith("]")):
        text = f"{text}:{default_port}"
    host, colon, port = text.rpartition(":")
    if not colon or not port.isascii() or not port.isdigit() or int(port) > PORT_MAX:
        raise ValueError(f"{text!r} is not an address: write HOST:PORT, such as 127.0.0.1:4150")
    return host.removeprefix("[").removesuffix("]"), int(port)


def join_address(host: str, port: int) -> str:
    """Format an address as "HOST:PORT" or "[IPV6]:PORT"."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def is_dns_name(host: str) -> bool:
    """Return whether a host is a name whose IP address can change."""
    is_ip_address = ":" in host or host.replace(".", "").isdigit()
    return not is_ip_address and host != "localhost"
