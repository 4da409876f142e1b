"""Ends a queue's activity before its automatic deletion, so that no dead letter appears after the last check.

Rule: a partition's messages are discarded only after the partition has committed that it is expired. It refuses to
expire while consumers are registered. Leased (delivered but unacknowledged) messages and pending dead letters are
not discarded.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from cluster.catalogue.topics import Topic
from node.delivery.discard_counts import DELETED
from node.state.commands import lease_expiry, queues, usage
from node.state.subscriptions import QUEUE_SUBSCRIPTION
from node.structures.run_map import HIGHEST_OFFSET
from plait.wire.errors import Unavailable
from replication.runtime.promise import Promise


async def shut_down_queue(queue: Topic, submit: Callable[[int, list[Any]], Promise[Any]]) -> None:
    """Make each partition refuse publishes and consumers, dead-letter what has expired, and discard the rest.

    Partition 0 is shut down first, since its leader completes the deletion if the caller fails. Safe to repeat.
    Raises PlaitError.
    """
    # `usage.unused` adds `served_ms` to a partition's idle time, and expires it at the limit: here, at once.
    served_ms = 0
    idle_limit_ms = 0
    for group in queue.groups:  # one Raft group per partition
        is_expired = await submit(group, usage.unused(served_ms, idle_limit_ms)).wait()
        if not is_expired:
            raise Unavailable(f"{queue.name} still has consumers; try again")
        await submit(group, lease_expiry.due()).wait()  # processes the TTLs that have ended
        resume_at = 0
        is_done = False
        while not is_done:  # each step discards some messages, and returns the offset at which to go on
            step = queues.purge_step(QUEUE_SUBSCRIPTION, resume_at, HIGHEST_OFFSET, leased=False, reason=DELETED)
            _, resume_at, is_done = await submit(group, step).wait()
