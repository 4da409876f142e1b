"""The kinds of lease owner, which are told apart by the owner id in the replicated state.

- A connection owner, `node.incarnation.number`, is an attached consumer. Its leases end with its connection.
- An isolating owner, `node.incarnation.number.i`, is a connection owner that runs suspects alone by itself, as a
  worker does. A lease that it loses counts only if it has marked the record as alone. It needs feature level 11.
- An anonymous owner, `pull.<request id>`, is one receive request. Its leases end only at their deadline.
- A kept owner, `pull.kept.<consumer id>`, is an anonymous owner. It has the leases of a consumer that is moving to
  another connection, until the new consumer adopts them. Only a command of feature level 11 creates one.
- An SQS owner, `sqs.<request id>`, is an anonymous owner with the rules in node/delivery/visibility.py.
- A share owner, `share.<request id>`, is one fetch of a Kafka share consumer. Every
  timeout counts toward `max_deliveries`. Its leases also end if the leader fails, because its client does not
  acknowledge at another node.
- A node owner, `node.<node>.<incarnation>.<request id>`, is one receive request whose leases have no deadline.
  They end when they are settled, or when the node restarts or dies.
"""

from __future__ import annotations

_ANONYMOUS = "pull."
_ISOLATING = ".i"
_KEPT = _ANONYMOUS + "kept."
_NODE = "node."
_SQS = "sqs."

SHARE_REQUEST = "share."
"""Prefix of a receive request id that is also the id of a share owner."""
BATCHES_REQUEST = SHARE_REQUEST + "batches."
"""Prefix of a share owner that may exceed its record limit to get the rest of a batch."""

COUNTED_REQUEST = "counted:"
"""Prefix of a receive request id whose lease timeouts all count toward `max_deliveries`, as in SQS. Its records
are not treated as suspected poison messages.
"""
NO_DEADLINE_MS = 1 << 40
"""The duration of a lease that ends only with its owner: about 35 years."""


def has_deadline(leased_ms: int, until_ms: int) -> bool:
    return until_ms - leased_ms < NO_DEADLINE_MS


def anonymous_owner(request_id: str) -> str:
    return _ANONYMOUS + request_id


def isolating_owner(consumer_id: str) -> str:
    return consumer_id + _ISOLATING


def is_isolating_owner(owner: str) -> bool:
    return owner.endswith(_ISOLATING) and is_connection(owner)


def kept_owner(consumer_id: str) -> str:
    return _KEPT + consumer_id


def is_kept_owner(owner: str) -> bool:
    return owner.startswith(_KEPT)


def sqs_owner(request_id: str) -> str:
    return _SQS + request_id


def is_sqs_owner(owner: str) -> bool:
    return owner.startswith(_SQS)


def is_share_owner(owner: str) -> bool:
    return owner.startswith(SHARE_REQUEST)


def node_owner(node: int, incarnation: int, request_id: str) -> str:
    return f"{_NODE}{node}.{incarnation}.{request_id}"


def counts_every_timeout(owner: str) -> bool:
    return owner.startswith((_SQS, _ANONYMOUS + COUNTED_REQUEST))


def is_anonymous(owner: str) -> bool:
    return owner.startswith((_SQS, _ANONYMOUS, SHARE_REQUEST))


def is_connection(owner: str) -> bool:
    return owner[:1].isdigit()


def is_node_owner(owner: str) -> bool:
    return owner.startswith(_NODE)


def connection_of(owner: str) -> tuple[int, ...]:
    """Return (node, incarnation, number) for a connection owner, the first two for a node owner, or else ()."""
    if owner.startswith(_NODE):
        return tuple(map(int, owner.split(".")[1:3]))
    return tuple(map(int, owner.split(".")[:3])) if is_connection(owner) else ()


def consumer_number(owner: str) -> int:
    """Return the number of an attached consumer, which is unique on its node."""
    return int(owner.removesuffix(_ISOLATING).rsplit(".", 1)[1])
