"""Snapshot envelope: the state machine's bytes plus the Raft membership at the snapshot index.

Format: magic │ u32 membership length │ membership │ state
"""

from __future__ import annotations

from struct import Struct

from replication.machine.interface import NewerVersion, Steps
from replication.raft.membership import Membership, decode_membership
from replication.runtime.environment import Buffer

_HEADER = Struct("<4sI")
MAGIC = b"PRS1"


def wrap(membership: Membership, state: Buffer) -> bytes:
    members = membership.encode()
    return b"".join((_HEADER.pack(MAGIC, len(members)), members, state))


def wrap_incrementally(membership: Membership, state: Steps[bytes]) -> Steps[bytes]:
    return wrap(membership, (yield from state))


def unwrap(snapshot: Buffer) -> tuple[Membership, memoryview]:
    """Split a snapshot into membership and state. Raises ValueError if it is truncated or of unknown format."""
    view = memoryview(snapshot)
    if len(view) < _HEADER.size:
        raise ValueError(f"snapshot of {len(view)} bytes is shorter than its header")
    magic, length = _HEADER.unpack_from(view)
    if magic != MAGIC or len(view) < _HEADER.size + length:
        raise NewerVersion("a snapshot of a version that this node does not know")
    return decode_membership(view[_HEADER.size : _HEADER.size + length]), view[_HEADER.size + length :]
