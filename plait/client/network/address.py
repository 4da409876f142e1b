"""Parsing of broker addresses and URLs. No error repeats a password."""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from urllib.parse import unquote

from plait.wire.addresses import split_address
from plait.wire.errors import BadRequest

NATIVE_PORT = 4150
"""Default port of the native protocol."""
SCHEME = "plait://"
TLS_SCHEME = "plaits://"
_ENCODING_HINT = "percent-encode special characters in a user name or password, such as %2C for a comma"


@dataclass(frozen=True, slots=True)
class Credentials:
    user: str
    password: str = field(repr=False)


@dataclass(frozen=True, slots=True)
class Target:
    """The brokers of one cluster, and how to connect to all of them."""

    addresses: list[tuple[str, int]]
    scheme: str
    """SCHEME, TLS_SCHEME, or "" if no address has one."""
    credentials: Credentials | None


def from_environment(namespace: str | None) -> tuple[str, str]:
    """Return the address and the namespace for a client that was given no address."""
    address = os.environ.get("PLAIT_SERVER") or f"127.0.0.1:{NATIVE_PORT}"
    return address, os.environ.get("PLAIT_NAMESPACE", "") if namespace is None else namespace


def parse_target(address: str | Sequence[str]) -> Target:
    """Parse a list or comma-separated string of "[plait[s]://][user:password@]host[:port]". Raises BadRequest.

    A scheme applies to all addresses, and so do the first one's credentials.
    """
    given = address.split(",") if isinstance(address, str) else address
    if not isinstance(given, Sequence) or not all(isinstance(part, str) for part in given):
        raise BadRequest(f"The address {redact(repr(address))} is not a string: write it as HOST:PORT.")
    parts = [_split(part.strip()) for part in given if part.strip()]
    if not parts:
        raise BadRequest(f"The address {address!r} names no broker: write it as HOST:PORT.")
    login = parts[0][1]
    if any(other not in (None, login) for _, other, _ in parts):
        raise BadRequest(
            f"The addresses have different users: give one, in the first address, and {_ENCODING_HINT}."
        )
    schemes = {scheme for scheme, _, _ in parts if scheme}
    if len(schemes) > 1:
        raise BadRequest(f"The addresses mix {SCHEME} and {TLS_SCHEME}: use one scheme for all.")
    credentials = None if login is None else _parse_credentials(login)
    return Target([_parse_host(scheme, rest) for scheme, _, rest in parts], "".join(schemes), credentials)


def parse_addresses(address: str | Sequence[str]) -> list[tuple[str, int]]:
    """Return only the hosts and ports of `parse_target`."""
    return parse_target(address).addresses


def redact(address: str) -> str:
    """Remove the user name and password from an address, even a malformed one, so that it can be shown."""
    return re.sub(r"(?s)^(\W*\w+://)?.*@", r"\1", address)


def _split(text: str) -> tuple[str, str | None, str]:
    """Return the scheme, the text before "@" if there is one, and the rest."""
    scheme = next((each for each in (SCHEME, TLS_SCHEME) if text.lower().startswith(each)), "")
    login, at, rest = text[len(scheme) :].rpartition("@")
    if not scheme and "://" in login:
        raise BadRequest(f"The address {redact(text)!r} has an unknown URL scheme: use {SCHEME} or {TLS_SCHEME}.")
    return scheme, login if at else None, rest


def _parse_credentials(login: str) -> Credentials:
    user, _, password = login.partition(":")
    if not user or not password:
        raise BadRequest(f"The address lacks a user name or password: write {TLS_SCHEME}USER:PASSWORD@HOST:PORT.")
    try:
        return Credentials(unquote(user, errors="strict"), unquote(password, errors="strict"))
    except UnicodeDecodeError:
        pass  # the exception holds the password, so it must not become the context
    raise BadRequest("The user name or password in the address is not UTF-8: write a literal % as %25.")


def _parse_host(scheme: str, rest: str) -> tuple[str, int]:
    text = scheme + rest
    bare = rest.removesuffix("/") if scheme else rest
    if "/" in bare or "?" in bare:
        raise BadRequest(
            f"The address {text!r} is not HOST:PORT or {SCHEME}HOST:PORT: remove the URL scheme and path."
        )
    with suppress(ValueError):
        host, port = split_address(bare, NATIVE_PORT)
        if host and port:
            return host, port
    raise BadRequest(f"The address {text!r} is not HOST:PORT with a port from 1 to 65535.")
