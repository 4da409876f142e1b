"""Startup check that no unauthenticated listener is exposed to other machines.

A listener must be on loopback or require authentication. Otherwise the broker refuses to start, or with --insecure
logs a warning.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass

from plait.config.settings import SettingsError

Address = tuple[str, int]
Resolve = Callable[[str], Iterable[str]]
"""Resolves a host name to all its IP addresses. Raises OSError if resolution fails."""


@dataclass(frozen=True, slots=True)
class Door:
    """A listen address, and the phrases that describe the risk of exposing it."""

    setting: str
    address: Address
    guarded: bool
    open_to: str
    """Who can connect if the listener is unauthenticated."""
    guard: str = ""
    """How to enable authentication. Empty if the listener supports none."""
    act: str = "do anything"
    """What an unauthenticated connection can do."""


def native_door(address: Address) -> Door:
    """Describe the native client listener, which has no authentication."""
    return Door("native", address, False, "unauthenticated clients")


def http_door(address: Address) -> Door:
    """Describe the read-only health and metrics listener."""
    return Door("http", address, False, "unauthenticated HTTP clients", act="read health and metrics")


def peer_door(address: Address, has_secret: bool) -> Door:
    """Describe the peer listener, which is authenticated if a cluster secret is set."""
    what_to_do = "give all nodes the same --cluster-secret-file"
    return Door("peer", address, has_secret, "unauthenticated peers", what_to_do)


def judge(doors: Iterable[Door], insecure: bool, resolve: Resolve) -> list[str]:
    """Raise SettingsError for the first exposed listener, or with `insecure` return a warning for each."""
    warnings = []
    for door in doors:
        if door.guarded or is_loopback(door.address[0], resolve):
            continue
        host, port = door.address
        where = f"{f'[{host}]' if ':' in host else host}:{port}"
        if insecure:
            warnings.append(f"{where} is open to {door.open_to}: anyone who can connect may {door.act}")
            continue
        ways_out = [door.guard, "listen on loopback (127.0.0.1)", "or pass --insecure on a trusted network"]
        raise SettingsError(
            f"setting {door.setting}: {where} can be reached from other machines, and would be open to "
            f"{door.open_to}; nothing was started: {', '.join(filter(None, ways_out))}"
        )
    return warnings


def is_loopback(host: str, resolve: Resolve) -> bool:
    """Return whether a host is localhost or resolves only to loopback addresses (127.0.0.0/8, ::1)."""
    if host == "localhost":
        return True
    if (numeric := _numeric(host)) is not None:
        return _only_this_machine(numeric)
    try:
        found = [_numeric(address) for address in resolve(host)]
    except OSError:  # the name could resolve to a public address by the time it is bound
        return False
    return bool(found) and all(address is not None and _only_this_machine(address) for address in found)


def addresses_of(name: str) -> Iterator[str]:
    """Yield the IP addresses of a host name. Raises OSError."""
    import socket  # imported lazily to keep startup fast

    for *_, address in socket.getaddrinfo(name, None, type=socket.SOCK_STREAM):
        yield str(address[0])


def _numeric(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    try:
        return ipaddress.ip_address(host)
    except ValueError:
        return None


def _only_this_machine(address: ipaddress.IPv4Address | ipaddress.IPv6Address) -> bool:
    mapped = getattr(address, "ipv4_mapped", None)
    return bool((mapped or address).is_loopback)
