"""The identity of a client connection."""

from __future__ import annotations

from msgspec import Struct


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


ANONYMOUS = Principal()
"""Has every permission while authentication is off, and none once it is on."""
