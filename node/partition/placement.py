"""Keeps message groups and deduplication valid in a topic or queue that has several partitions.

Clients choose partitions (plait/wire/partitioning.py), so the leader checks every batch, whatever its protocol.

Rule for a message group: all its messages are in the partition that its name hashes to. Others are refused.

Rule for a deduplication id: within its window, only one partition accepts messages with it as new. The id cannot
choose that partition, because a message's group or key comes first. So the leader first *claims* the id at its
*home*, the partition that the id hashes to. If another partition has the claim and has stored a message with the
id, this message is a duplicate. If that partition stores none, this message is refused.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Hashable, Sequence
from functools import partial
from itertools import chain
from typing import Any

from cluster.catalogue.machine import Catalogue
from cluster.catalogue.topics import Topic
from node.partition.context import PartitionContext
from node.partition.publish import OPTION_CHANGES_MAX, Publish
from node.records.delivery_options import OptionRun, refusal
from node.state.commands import placement
from plait.wire.errors import BadRequest, Overloaded, PlaitError
from plait.wire.partitioning import partition_for_key
from replication.runtime.promise import Promise, resolved, spawn

RETRY_MS = 100
ORIGINAL_CHECKS = 20
"""How often, RETRY_MS apart, a leader asks whether the partition that claimed an id has stored its message."""


class Placement:
    """Checks the batches for this node's partitions, and passes them on in each client's order."""

    def __init__(self, context: PartitionContext, catalogue: Catalogue) -> None:
        self._context = context
        self._catalogue = catalogue
        self.waiting: dict[Hashable, deque[tuple[Publish, Promise[None], Callable[[], None]]]] = {}
        """By client: each publish that waits for claims or behind one that does, its claims, and its next step."""

    def check(self, topic: Topic, number: int, publish: Publish) -> Promise[None]:
        """Check a client's batch for the partition `number`, and set its `placed_for` and `duplicate_ids`."""
        runs = publish.header_options or []
        if len(runs) > OPTION_CHANGES_MAX:  # the partition refuses it
            return resolved(None)
        publish.validation_error = self._check_groups(topic, number, runs) or _check_unique(topic, number, runs)
        publish.placed_for = len(topic.groups)
        dedup_ids = list(dict.fromkeys(run.delivery.dedup for run in runs if run.delivery.dedup))
        if publish.validation_error is not None or not dedup_ids:
            return resolved(None)
        return spawn(self._context.tasks, "claim ids", self._claim(topic, number, publish, dedup_ids))

    def after(self, client: Hashable, publish: Publish, checked: Promise[None], then: Callable[[], None]) -> None:
        """Call `then` once `checked` is done, and after the calls for the client's earlier publishes."""
        self.waiting.setdefault(client, deque()).append((publish, checked, then))
        checked.then(partial(self._pass_on, client))

    def _pass_on(self, client: Hashable, _: Promise[None]) -> None:
        while waiting := self.waiting.get(client):
            publish, checked, then = waiting[0]
            if not checked.done:
                return
            waiting.popleft()
            if not waiting:
                del self.waiting[client]
            if checked.error is not None:
                publish.validation_error = checked.error
            if isinstance(checked.error, Overloaded):  # the later ones must not overtake its retry
                for later, _claims, _then in waiting:
                    later.validation_error = checked.error
            then()

    def _check_groups(self, topic: Topic, number: int, runs: Sequence[OptionRun]) -> BadRequest | None:
        count = len(topic.groups)
        grouped = [run for run in runs if run.delivery.group]
        if not grouped or topic.kind != "queue":
            return None
        if self._receives_dead_letters(topic.name):
            return refusal(
                grouped,
                f"{topic.name} is a dead-letter queue with {count} partitions, and its dead letters all go to "
                "partition 0, so it cannot keep a message group together; nothing was stored: use a queue with "
                "one partition",
            )
        misplaced = [run for run in grouped if partition_for_key(run.delivery.group.encode(), count) != number]
        if not misplaced:
            return None
        group = misplaced[0].delivery.group
        error = refusal(
            misplaced,
            f"message group {group!r} belongs in partition {partition_for_key(group.encode(), count)} of the "
            f"{count} of {topic.name}, not in {number}; nothing was stored: name no partition, or in Kafka use "
            "the group as the key, with the murmur2 partitioner",
        )
        error.details["partitions"] = count
        return error

    def _receives_dead_letters(self, name: str) -> bool:
        catalogue = self._catalogue
        return bool(catalogue.dead_letter_sources(name) or catalogue.subscriptions.dead_letter_sources(name))

    async def _claim(self, topic: Topic, number: int, publish: Publish, dedup_ids: list[str]) -> None:
        """Raises Overloaded, or BadRequest if another partition has claimed an id and not used it."""
        count = len(topic.groups)
        window_ms = topic.settings.dedup_window_ms
        large = self._context.has_spare_memory()
        homes = {dedup_id: partition_for_key(dedup_id.encode(), count) for dedup_id in dedup_ids}
        owners = await self._ask(
            topic, homes, lambda ids: placement.claim_dedup_ids(ids, number, count, window_ms, large)
        )
        unconfirmed = {dedup_id: owner for dedup_id, owner in owners.items() if owner != number}
        publish.duplicate_ids = frozenset(unconfirmed)
        for attempt in range(ORIGINAL_CHECKS):
            if attempt:
                await self._context.clock.sleep_ms(RETRY_MS)
            is_stored = await self._ask(topic, unconfirmed, placement.find_dedup_ids)
            unconfirmed = {dedup_id: owner for dedup_id, owner in unconfirmed.items() if not is_stored[dedup_id]}
            if not unconfirmed:
                return
        dedup_id, owner = next(iter(unconfirmed.items()))
        raise refusal(
            [run for run in publish.header_options or () if run.delivery.dedup in unconfirmed],
            f"another publish has reserved the deduplication id {dedup_id!r} in partition {owner} of "
            f"{topic.name}, and may still be stored; nothing was stored: repeat it with the same key, message "
            "group and partition, or wait until dedup_window_ms has passed",
        )

    async def _ask(
        self, topic: Topic, partitions: dict[str, int], build: Callable[[list[str]], list[Any]]
    ) -> dict[str, Any]:
        """Send each id to its entry of `partitions` in a command, and return the results by id."""
        by_partition: defaultdict[int, list[str]] = defaultdict(list)
        for dedup_id, partition in partitions.items():
            by_partition[partition].append(dedup_id)
        chunks: list[list[str]] = []
        calls: list[Promise[Any]] = []
        for partition, ids in by_partition.items():
            if partition >= len(topic.groups):
                raise _cannot_check(topic, "this node does not know its new partitions yet")
            for first in range(0, len(ids), placement.IDS_MAX):
                chunks.append(ids[first : first + placement.IDS_MAX])
                calls.append(self._context.submit_to_leader(topic.groups[partition], build(chunks[-1])))
        try:
            results = [await call.wait() for call in calls]
        except PlaitError as error:
            raise _cannot_check(topic, error.message) from error
        if None in results:
            raise _cannot_check(topic, "it is being resized, or a partition has reached its limit of ids")
        return dict(zip(chain.from_iterable(chunks), chain.from_iterable(results), strict=True))


def _check_unique(topic: Topic, number: int, runs: Sequence[OptionRun]) -> BadRequest | None:
    """A unique key without a message group must be in the partition that it hashes to."""
    count = len(topic.groups)
    misplaced = []
    for run in runs:
        group, _, key = run.job_options.unique.partition("\0")
        if key and not group and partition_for_key(key.encode(), count) != number:
            misplaced.append(run)
    if not misplaced:
        return None
    error = refusal(
        misplaced,
        f"a unique key does not belong in partition {number} of the {count} of {topic.name}; nothing was stored: "
        "name no partition, or in Kafka use the unique key as the key, with the murmur2 partitioner",
    )
    error.details["partitions"] = count
    return error


def _cannot_check(topic: Topic, cause: str) -> Overloaded:
    return Overloaded(
        f"{topic.name} cannot check deduplication ids now; nothing was stored; try again: {cause}",
        reason="placement",
        retry_after_ms=RETRY_MS,
    )
