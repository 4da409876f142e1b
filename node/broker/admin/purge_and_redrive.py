"""Queue purge and dead-letter redrive, carried out as commands to each partition's leader.

A purge removes only messages below end offsets that are fixed before it starts, so it spares later publishes.
`queue.groups` has the Raft group of each partition.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

from msgspec import convert

from cluster.catalogue.topics import Topic
from cluster.model.topic_settings import QueueSettings
from node.broker.results import RedriveProgress
from node.broker.service import BrokerService, spawned
from node.rpc.partition import DescribeRpc, IdempotentCommandRpc, RedriveStatusRpc
from node.state.commands import queues, redrive
from node.state.machine import QUEUE_SUBSCRIPTION
from node.state.redrive import NO_LIMIT, RedriveSpec
from plait.common.plural import plural
from plait.wire.errors import BadRequest, InUse, NotFound, PlaitError, partial_purge_error


class QueueAdmin(BrokerService):
    """Purges queues and moves messages back out of dead-letter queues (`Broker.queues`)."""

    @spawned("purge")
    async def purge(
        self, name: str, leased: bool = False, before: Mapping[int, int] | None = None, topic_id: int = 0
    ) -> int:
        """Remove a queue's messages and return their count. Leased messages are removed only if `leased` is set.

        `before` gives an end offset for each partition to purge, so that a retry spares newer messages. Without
        it, the partitions that have a leader are purged to their current ends, and the call then rejects if any
        had no leader. A nonzero `topic_id` must match, which protects a recreated queue.
        """
        queue = await self._queue(name)
        if topic_id not in (0, queue.topic_id):
            raise NotFound(f"{name} was deleted and recreated; the new queue was not purged")
        left_out: list[int] = []  # the partitions without a leader
        if before is None:
            stats = await self._ask_available(queue, DescribeRpc())
            before = {number: described.partition["end"] for number, described in stats.items()}
            left_out = [number for number in range(len(queue.groups)) if number not in before]
        unknown = [number for number in before if number >= len(queue.groups)]
        if unknown:
            raise NotFound(
                f"{name} has the partitions 0 to {len(queue.groups) - 1}, not {unknown[0]}; nothing was purged"
            )
        purged = 0
        error = None
        # One command purges only so much. `cursors` maps each unfinished partition to the offset to continue at.
        cursors = dict.fromkeys(before, 0)
        while cursors:
            steps = {
                number: IdempotentCommandRpc(queues.purge_step(QUEUE_SUBSCRIPTION, first, before[number], leased))
                for number, first in cursors.items()
            }
            pending = {number: self._rpc.call(queue.groups[number], step) for number, step in steps.items()}
            for number, promise in pending.items():
                try:
                    records, next_offset, done = await promise.wait()
                    cursors[number] = next_offset
                    purged += records
                except PlaitError as failure:
                    error = failure
                    done = True
                if done:
                    del cursors[number]
        if error is None:
            if left_out:
                raise partial_purge_error(name, left_out, purged)
            return purged
        if purged:
            raise type(error)(
                f"{plural(purged, 'message was', 'messages were')} purged before a partition failed: "
                f"{error.message}",
                **error.details,
            )
        raise error

    async def forget_dedup_ids(self, name: str) -> None:
        """Let a queue accept its remembered deduplication ids again."""
        for group in self._available_groups(await self._queue(name)):
            await self._rpc.call(group, IdempotentCommandRpc(queues.forget_dedup_ids())).wait()

    @spawned("redrive")
    async def redrive(self, name: str, spec: RedriveSpec) -> list[RedriveProgress]:
        """Start moving dead letters back, and return each partition's progress.

        Each message goes exactly once to the target partition for its key. The token makes the request idempotent.
        Rejects with InUse while another redrive is running, or NotFound if the target does not exist.
        """
        queue = await self._queue(name)
        if spec.target == queue.name:
            raise BadRequest(f"cannot redrive {name} into itself; name another queue")
        # Without a target, each message returns to its source. `queue` then stands in, to pass the next check.
        target = self._catalogue.topic(spec.target) if spec.target else queue
        if target is None or target.internal:
            raise NotFound(f"there is no queue or topic {spec.target!r}; nothing was moved")
        if not spec.token:
            raise BadRequest("a redrive needs a non-empty token to identify retries")
        # A limit on the count or the rate covers the whole queue. The redrive then starts in the first partition
        # only, and each partition hands it over to the next.
        is_limited = spec.limit < NO_LIMIT or spec.rate_per_s > 0
        spec = spec._replace(shared_limit=is_limited and len(queue.groups) > 1)
        if spec.id_header and spec.target:
            # Only SQS's message move tasks set `id_header`. Such a task must stop if its target is deleted, which
            # it detects by the deletion of one of the target's Raft groups.
            spec = spec._replace(target_group=target.groups[0])
        elif spec.target and isinstance(target.settings, QueueSettings):
            # The queue may also hold ordinary messages, which were not dead-lettered. They keep their schedule
            # (their delay and TTL) in the target.
            spec = spec._replace(keeps_schedule=True, target_has_delay=bool(target.settings.delay_ms))
        if spec.shared_limit:
            await self._check_no_redrive(queue, spec.token)
        command = redrive.redrive(QUEUE_SUBSCRIPTION, spec.to_list())
        starting_groups = queue.groups[:1] if spec.shared_limit else queue.groups
        for started_count, group in enumerate(starting_groups):
            try:
                await self._rpc.call(group, IdempotentCommandRpc(command)).wait()
            except PlaitError as error:
                if started_count == 0:
                    raise
                where = f"the redrive started in only {started_count} of {len(queue.groups)} partitions"
                raise type(error)(f"{where}: {error.message}", **error.details)
        return await self._statuses(queue)

    async def _check_no_redrive(self, queue: Topic, token: str) -> None:
        """Raise InUse if a redrive with a different token is running in any partition of the queue."""
        for progress in await self._statuses(queue):
            if progress.state == "running" and progress.token != token:
                raise InUse(
                    f"a redrive is already running in partition {progress.partition} of {queue.name}; "
                    "wait for it to finish, or stop it"
                )

    @spawned("redrives")
    async def redrives(self, name: str, stop: bool = False) -> list[RedriveProgress]:
        """Return the progress of the latest redrive in each partition. With `stop`, stop the redrive first."""
        queue = await self._queue(name)
        if stop:
            await self._stop_redrive(queue)
        return await self._statuses(queue)

    async def _stop_redrive(self, queue: Topic) -> None:
        statuses = await self._statuses(queue)
        for group in queue.groups:
            if statuses:
                # The previous partition may be about to hand the redrive over to this one. Run a redrive of no
                # messages under the same token first. The handover then looks like a retry, and starts nothing.
                empty_spec = RedriveSpec(statuses[0].token, limit=0)
                empty_redrive = redrive.redrive(QUEUE_SUBSCRIPTION, empty_spec.to_list())
                with suppress(InUse):
                    await self._rpc.call(group, IdempotentCommandRpc(empty_redrive)).wait()
            done = False
            while not done:  # one command may do only a part of the work
                stop_step = IdempotentCommandRpc(redrive.redrive_stop(QUEUE_SUBSCRIPTION))
                done = await self._rpc.call(group, stop_step).wait()

    async def _statuses(self, queue: Topic) -> list[RedriveProgress]:
        """Collect the progress of the latest redrive and of any others still running.

        Partitions are queried in order, so a redrive that is handed to the next partition is not missed.
        """
        statuses: list[RedriveProgress] = []
        for number, group in enumerate(queue.groups):
            status = await self._rpc.call(group, RedriveStatusRpc()).wait()
            if not status:
                continue
            # Every redrive starts in the first partition, so the first status is that of the latest.
            is_latest = not statuses or status["token"] == statuses[0].token
            if is_latest or status["state"] == "running":
                statuses.append(convert({**status, "partition": number, "from_": status["from"]}, RedriveProgress))
        return statuses

    async def _queue(self, name: str) -> Topic:
        await self._metadata.read_barrier(name)
        return self._resolver.find(name, "queue")
