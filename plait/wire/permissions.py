"""Requests that manage permissions and namespaces. A namespace of "" is the default namespace."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from plait.wire.fields import NAME, Layout, boolean, texts
from plait.wire.requests import Request, request

PATTERNS_MAX = 100
"""Maximum patterns for each right in one request."""


@dataclass(slots=True)
class GrantPermissions(Request):
    """Add patterns to a user's permissions. The response lists the user's permissions by namespace."""

    KIND = 95
    user: str
    namespace: str
    read: Sequence[str]
    write: Sequence[str]
    configure: Sequence[str]


@dataclass(slots=True)
class RevokePermissions(GrantPermissions):
    """Remove patterns."""

    KIND = 96
    everything: bool
    """Whether to remove all patterns in the namespace, whichever are given."""


@dataclass(slots=True)
class CreateNamespace(Request):
    """Register a namespace. The response is a map with the `adopted` queues and topics."""

    KIND = 97
    name: str
    adopt: bool
    """Whether existing queues and topics with the namespace's prefix may become part of it."""


@dataclass(slots=True)
class ListNamespaces(Request):
    KIND = 98


@dataclass(slots=True)
class DeleteNamespace(Request):
    KIND = 99
    name: str


_PATTERNS = texts(PATTERNS_MAX)
LAYOUTS: tuple[Layout[Any], ...] = (
    request("GRANT", GrantPermissions, NAME, NAME, _PATTERNS, _PATTERNS, _PATTERNS),
    request("REVOKE", RevokePermissions, NAME, NAME, _PATTERNS, _PATTERNS, _PATTERNS, boolean),
    request("CREATE_NAMESPACE", CreateNamespace, NAME, boolean),
    request("NAMESPACES", ListNamespaces),
    request("DELETE_NAMESPACE", DeleteNamespace, NAME),
)
