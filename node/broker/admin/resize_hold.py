"""Refuse to add partitions while that would break a message group or deduplication.

The partition of a message group and of a deduplication id depends on the partition count. So the count may change
only while no partition has an unsettled message with a group, or remembers an id. Each partition confirms that in
its log, and from then on holds back such publishes until its leader has the new count.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from cluster.catalogue.topics import Topic
from node.routing.rpc_client import RpcClient
from node.rpc.partition import IdempotentCommandRpc
from node.state.commands import placement
from plait.wire.errors import InUse, PlaitError, Unavailable
from replication.runtime.promise import all_of

HOLD_MS = 60_000
"""How long a partition holds back publishes with a message group or deduplication id if a resize never ends."""
CALLS_MAX = 256
"""How many partitions are asked at a time."""


async def hold(rpc: RpcClient, topic: Topic, partitions: int) -> None:
    """Prepare all partitions for a resize. Raises InUse or Unavailable, after which the caller must `release`."""
    command = placement.hold_for_resize(partitions, HOLD_MS)
    # A leader may accept a publish until it has applied the first command. The second one sees those publishes.
    for _ in range(2):
        try:
            objections = await _submit_to_all(rpc, topic, command)
        except PlaitError as error:
            raise Unavailable(
                f"a partition of {topic.name} cannot confirm that it has no message groups or deduplication ids; "
                f"nothing was changed: {error.message}"
            ) from error
        if placement.HAS_GROUPS in objections:
            raise InUse(
                f"{topic.name} has messages in message groups, which more partitions would split; nothing was "
                "changed: stop publishing with groups until those messages are acknowledged"
            )
        if placement.HAS_IDS in objections:
            raise InUse(
                f"{topic.name} remembers deduplication ids, whose duplicates more partitions would let through; "
                "nothing was changed: stop publishing with ids for the length of its dedup_window_ms"
            )
        if placement.HAS_UNIQUE_KEYS in objections:
            raise InUse(
                f"{topic.name} has unique jobs, whose duplicates more partitions would let through; nothing was "
                "changed: stop enqueuing unique jobs until those have ended"
            )


async def release(rpc: RpcClient, topic: Topic, partitions: int) -> None:
    with suppress(PlaitError):  # the hold then ends after HOLD_MS
        await _submit_to_all(rpc, topic, placement.release_resize_hold(partitions))


async def _submit_to_all(rpc: RpcClient, topic: Topic, command: list[Any]) -> list[Any]:
    results: list[Any] = []
    for first in range(0, len(topic.groups), CALLS_MAX):
        groups = topic.groups[first : first + CALLS_MAX]
        calls = [rpc.call(group, IdempotentCommandRpc(command)) for group in groups]
        await all_of(calls).wait()
        results += [call.result() for call in calls]
    return results
