"""The kinds of lease owner, which are told apart by the owner id in the replicated state.

- A connection owner, `node.incarnation.number`, is an attached consumer. Its leases end with its connection.
- An anonymous owner, `pull.<request id>`, is one receive request. Its leases end only at their deadline.
"""

from __future__ import annotations

_ANONYMOUS = "pull."


def anonymous_owner(request_id: str) -> str:
    return _ANONYMOUS + request_id


def is_connection(owner: str) -> bool:
    return owner[:1].isdigit()


def connection_of(owner: str) -> tuple[int, ...]:
    """Return (node, incarnation, number) for a connection owner, and an empty tuple for any other kind."""
    return tuple(map(int, owner.split("."))) if is_connection(owner) else ()
