"""Confirms that a node still leads before it refuses a request for good.

A leader that was paused or cut off does not know that it was replaced, and decides from an outdated state. Its
refusal therefore waits for Raft's ReadIndex. If that fails, the request gets NotLeader and goes to the new leader.
A successful write needs no such check, because only a current leader can commit it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from plait.wire.errors import Closed, InternalError, LimitReached, Overloaded, PlaitError, StorageDamaged
from replication.runtime.promise import Promise

LASTING_REASONS = ("backlog", "specials", "dead-letters", "restore")
"""The reasons for Overloaded that come from a partition's state, and do not end by themselves.

"specials" is the limit on messages with delivery options, such as a delay.
"""


def is_final(error: Exception) -> bool:
    """Return whether both of these hold:

    - A client may give up on `error`.
    - It depends on the partition's state, so a newer leader might not have raised it.
    """
    if isinstance(error, Overloaded):
        return error.reason in LASTING_REASONS
    if not isinstance(error, PlaitError) or isinstance(error, Closed | InternalError | StorageDamaged):
        return False  # these report this node's own condition, not a decision made from the partition's state
    # LimitReached may be retriable, but a client may still give up on it.
    return not error.retriable or isinstance(error, LimitReached)


def refuse(read_index: Callable[[], Promise[int]], promise: Promise[Any], error: Exception) -> None:
    """Reject `promise` with `error`. A final error waits until `read_index` has confirmed the leader.

    If `read_index` fails, its error is used instead.
    """
    if is_final(error):
        read_index().then(lambda confirmed: promise.reject(confirmed.error or error))
    else:
        promise.reject(error)
