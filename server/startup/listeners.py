"""Startup check that no unauthenticated listener is exposed to other machines.

A listener must be on loopback or protected. Otherwise the broker refuses to start, or with --insecure logs a
warning.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass

from plait.config.settings import SettingsError
from plait.wire.addresses import join_address

Address = tuple[str, int]
Resolve = Callable[[str], Iterable[str]]
"""Resolves a host name to all its IP addresses. Raises OSError if resolution fails."""
_TLS_HINT = "give --tls-cert, --tls-key"


@dataclass(frozen=True, slots=True)
class Listener:
    """A listen address, with the text for the error or warning shown if it is exposed without authentication."""

    setting: str
    address: Address
    authenticated: bool
    """Whether it is protected well enough to be exposed. The functions below say what each kind needs."""
    open_to: str
    """Who can connect if the listener is unauthenticated."""
    auth_hint: str = ""
    """How to enable authentication. Empty if the listener supports none."""
    allowed_action: str = "do anything"
    """What an unauthenticated connection can do."""


def native_listener(
    address: Address, tls: bool = False, authenticated: bool = False, setting: str = "native"
) -> Listener:
    """Describe the client listener of any protocol. It counts as protected only with both TLS and logins.

    The argument `authenticated` says only whether logins are required, unlike the field of `Listener`.
    """
    if authenticated and not tls:
        return Listener(
            setting,
            address,
            authenticated=False,
            open_to="eavesdroppers",
            auth_hint=_TLS_HINT,
            allowed_action="read or hijack connections on its network",
        )
    hint = "give --admin-password-file" if tls else f"{_TLS_HINT} and --admin-password-file"
    is_protected = tls and authenticated
    return Listener(setting, address, is_protected, open_to="unauthenticated clients", auth_hint=hint)


def http_listener(address: Address, tls: bool = False, console: str = "off") -> Listener:
    """Describe the HTTP listener. TLS alone protects it, because the web console decides on access itself.

    `console` is the value of --console, and only selects the text of the warning.
    """
    actions = {
        "off": "read health and metrics",
        "auto": "read health and metrics, and eavesdrop on console logins",
        "view": "read the console or eavesdrop on its logins",
        "on": "use the console or eavesdrop on its logins",
    }
    return Listener(
        "http",
        address,
        authenticated=tls,
        open_to="unauthenticated HTTP clients",
        auth_hint=_TLS_HINT,
        allowed_action=actions[console],
    )


def peer_listener(address: Address, authenticated: bool) -> Listener:
    """Describe the peer listener, which is authenticated by a cluster secret or by required mutual TLS."""
    auth_hint = "give all nodes the same --cluster-secret-file"
    return Listener("peer", address, authenticated, "unauthenticated peers", auth_hint)


def check_exposure(listeners: Iterable[Listener], insecure: bool, resolve: Resolve) -> list[str]:
    """Raise SettingsError for the first exposed listener, or with `insecure` return a warning for each."""
    warnings = []
    for listener in listeners:
        if listener.authenticated or is_loopback(listener.address[0], resolve):
            continue
        endpoint = join_address(*listener.address)
        if insecure:
            warnings.append(
                f"{endpoint} is open to {listener.open_to}: anyone who can connect may {listener.allowed_action}"
            )
            continue
        fixes = [listener.auth_hint, "listen on loopback (127.0.0.1)", "or pass --insecure on a trusted network"]
        raise SettingsError(
            f"setting {listener.setting}: {endpoint} can be reached from other machines, and would be open to "
            f"{listener.open_to}; nothing was started: {', '.join(filter(None, fixes))}"
        )
    return warnings


def is_loopback(host: str, resolve: Resolve) -> bool:
    """Return whether a host is localhost or resolves only to loopback addresses (127.0.0.0/8, ::1)."""
    if host == "localhost":
        return True
    numeric = _parse_ip(host)
    if numeric is not None:
        return _is_loopback_ip(numeric)
    try:
        addresses = [_parse_ip(address) for address in resolve(host)]
    except OSError:  # the name could resolve to a public address by the time it is bound
        return False
    return bool(addresses) and all(address is not None and _is_loopback_ip(address) for address in addresses)


def resolve_host(name: str) -> Iterator[str]:
    """Yield the IP addresses of a host name. Raises OSError."""
    import socket  # imported lazily to keep startup fast

    for *_, address in socket.getaddrinfo(name, None, type=socket.SOCK_STREAM):
        yield str(address[0])


def _parse_ip(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    try:
        return ipaddress.ip_address(host)
    except ValueError:
        return None


def _is_loopback_ip(address: ipaddress.IPv4Address | ipaddress.IPv6Address) -> bool:
    mapped = getattr(address, "ipv4_mapped", None)  # 127.0.0.1 for the IPv6 address ::ffff:127.0.0.1
    return bool((mapped or address).is_loopback)
