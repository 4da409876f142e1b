"""Ends a queue's activity before its automatic deletion, so that no dead letter appears after the last check."""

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


async def seal(queue: Topic, submit: Callable[[int, list[Any]], Promise[Any]]) -> None:
    """Make each partition refuse publishes and consumers, dead-letter what has expired, and discard the rest.

    The first partition goes first, and its leader completes the deletion if the caller fails. Safe to repeat.
    Needs LEVEL_8, because an older leader of another partition would delete the queue at once. Raises PlaitError.
    """
    for group in queue.groups:
        if not await submit(group, usage.unused(0, 0)).wait():
            raise Unavailable(f"{queue.name} still has consumers; try again")
        await submit(group, lease_expiry.due()).wait()
        first, is_done = 0, False
        while not is_done:
            step = queues.purge_step(QUEUE_SUBSCRIPTION, first, HIGHEST_OFFSET, False, DELETED)
            _, first, is_done = await submit(group, step).wait()
