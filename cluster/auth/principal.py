"""The identity of a client connection."""

from __future__ import annotations

from ipaddress import IPv6Address, ip_address

from msgspec import Struct

GUEST = "guest"
"""RabbitMQ's first administrator, whose password everybody knows."""


class Principal(Struct, frozen=True):
    user: str = ""
    """The authenticated user, or "" for a client that did not log in."""
    namespace: str = ""
    """The user's default namespace, for protocols in which a client cannot choose one."""
    source: str = ""
    """The client's IP address."""
    protocol: str = ""
    is_external: bool = False
    """Whether a token or certificate vouched for the user."""
    subject: str = ""
    """The `sub` of the client's token."""
    issuer: str = ""
    """The name of that token's issuer."""
    subject_name: str = ""
    """That token's `preferred_username` or `email`, which its holder may have chosen."""
    unverified_user: str = ""
    """The name that the client gave while authentication was off. It gives no rights."""


ANONYMOUS = Principal()
"""Has every permission while authentication is off, and none once it is on."""


def is_remote_guest(user: str, source: str) -> bool:
    """Return whether a login must be refused because, as in RabbitMQ, `guest` may come only from loopback."""
    if user != GUEST:
        return False
    try:
        address = ip_address(source)
    except ValueError:
        return True
    if isinstance(address, IPv6Address) and address.ipv4_mapped:  # an IPv4 client of a listener on "::"
        address = address.ipv4_mapped
    return not address.is_loopback
