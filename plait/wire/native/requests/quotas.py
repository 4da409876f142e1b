"""Requests for the quotas of users and namespaces."""

from typing import Any

from plait.wire.native.declaration import Request, request


@request(200, "SET_QUOTA")
class SetQuota(Request):
    """Change some quotas of a user or namespace. A limit of None removes that quota."""

    kind: str
    name: str
    limits: dict[str, Any]


@request(201, "QUOTAS", read_only=True)
class ListQuotas(Request):
    """List the quotas with their current use."""
