"""Which Raft messages pass to and from a node that has withdrawn from replication because its disk hangs.

Raft groups treat such a node as down, so they elect other leaders without its vote, which would need its disk. Its
links stay up and carry its clients' requests. To route those, it still follows the catalogue, in memory.
"""

from __future__ import annotations

from collections.abc import Container

from replication.raft.messages import (
    Append,
    AppendResponse,
    Heartbeat,
    HeartbeatResponse,
    Message,
    Quiesce,
    QuiesceResponse,
    VoteRequest,
)

FOLLOWED_GROUP = 0
"""The catalogue's Raft group."""


def passes(withdrawn: Container[int], sender: int, receiver: int, group: int, message: Message) -> bool:
    if sender in withdrawn:
        # A pre-vote wakes an idle leader. It wins no election, because the responses do not pass.
        is_pre_vote = isinstance(message, VoteRequest) and message.pre
        return group == FOLLOWED_GROUP and (
            is_pre_vote or isinstance(message, (AppendResponse, HeartbeatResponse, QuiesceResponse))
        )
    if receiver in withdrawn:
        return group == FOLLOWED_GROUP and isinstance(message, (Append, Heartbeat, Quiesce))
    return True
