"""Queue purge and dead-letter redrive, carried out as commands to each partition's leader."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

from msgspec import convert

from cluster.catalogue.topics import Topic
from cluster.model.features import LEVEL_6, LEVEL_7, LEVEL_9, check_features
from cluster.model.topic_settings import QueueSettings
from node.broker.results import RedriveProgress
from node.broker.service import BrokerService, spawned
from node.rpc.partition import DescribeRpc, IdempotentCommandRpc, RedriveStatusRpc
from node.state.commands import queues, redrive
from node.state.machine import QUEUE_SUBSCRIPTION
from node.state.redrive import NO_LIMIT, RedriveSpec
from plait.wire.errors import BadRequest, InUse, NotFound, PlaitError, partial_purge_error
from plait.wire.plural import plural


class QueueAdmin(BrokerService):
    """Purges queues and moves messages back out of dead-letter queues (`Broker.queues`)."""

    @spawned("purge")
    async def purge(
        self, name: str, leased: bool = False, before: Mapping[int, int] | None = None, topic_id: int = 0
    ) -> int:
        """Remove a queue's messages and return their count. Leased messages are removed only if `leased` is set.

        `before` gives an end offset for each partition to purge, so that a retry spares newer messages. None means
        the current ends. A nonzero `topic_id` must match, which protects a recreated queue.
        Without `before`, it purges the partitions that have a leader, and then rejects if there are others.
        """
        queue = await self._queue(name)
        if topic_id not in (0, queue.topic_id):
            raise NotFound(f"{name} was deleted and recreated; the new queue was not purged")
        left_out: list[int] = []
        if before is None:
            stats = await self._ask_available(queue, DescribeRpc())
            before = {number: each.partition["end"] for number, each in stats.items()}
            left_out = [number for number in range(len(queue.groups)) if number not in before]
        if unknown := [number for number in before if number >= len(queue.groups)]:
            raise NotFound(
                f"{name} has the partitions 0 to {len(queue.groups) - 1}, not {unknown[0]}; nothing was purged"
            )
        purged, error = 0, None
        cursors = dict.fromkeys(before, 0)  # next offset of each unfinished partition
        while cursors:
            steps = {
                number: IdempotentCommandRpc(queues.purge_step(QUEUE_SUBSCRIPTION, first, before[number], leased))
                for number, first in cursors.items()
            }
            pending = {number: self._rpc.call(queue.groups[number], step) for number, step in steps.items()}
            for number, each in pending.items():
                try:
                    records, cursors[number], done = await each.wait()
                    purged += records
                except PlaitError as failure:
                    error, done = failure, True
                if done:
                    del cursors[number]
        if error is None and left_out:
            raise partial_purge_error(name, left_out, purged)
        if error is None:
            return purged
        if purged:
            raise type(error)(
                f"{plural(purged, 'message was', 'messages were')} purged before a partition failed: "
                f"{error.message}",
                **error.details,
            )
        raise error

    async def forget_dedup_ids(self, name: str) -> None:
        """Let a queue accept its remembered deduplication ids again. Does nothing below LEVEL_7."""
        if self._catalogue.features >= LEVEL_7:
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
        target = self._catalogue.topic(spec.target) if spec.target else queue
        if target is None or target.internal:
            raise NotFound(f"there is no queue or topic {spec.target!r}; nothing was moved")
        if spec.subscription or spec.id_header:
            check_features(LEVEL_6, self._catalogue.features)
        if not spec.token:
            raise BadRequest("a redrive needs a non-empty token to identify retries")
        in_turn = spec.limit < NO_LIMIT or spec.rate_per_s > 0  # both limits cover all partitions
        spec = spec._replace(shared_limit=in_turn and len(queue.groups) > 1)
        if spec.id_header and spec.target:
            spec = spec._replace(target_group=target.groups[0])
        elif spec.target and isinstance(target.settings, QueueSettings) and self._catalogue.features >= LEVEL_9:
            spec = spec._replace(keeps_schedule=True, target_has_delay=bool(target.settings.delay_ms))
        if spec.shared_limit:
            await self._check_no_redrive(queue, spec.token)
        command = redrive.redrive(QUEUE_SUBSCRIPTION, spec.to_list())
        for begun, group in enumerate(queue.groups[:1] if spec.shared_limit else queue.groups):
            try:
                await self._rpc.call(group, IdempotentCommandRpc(command)).wait()
            except PlaitError as error:
                if not begun:
                    raise
                where = f"the redrive started in only {begun} of {len(queue.groups)} partitions"
                raise type(error)(f"{where}: {error.message}", **error.details)
        return await self._statuses(queue)

    async def _check_no_redrive(self, queue: Topic, token: str) -> None:
        """Raise InUse if a redrive with a different token is running in any partition of the queue."""
        for each in await self._statuses(queue):
            if each.state == "running" and each.token != token:
                raise InUse(
                    f"a redrive is already running in partition {each.partition} of {queue.name}; "
                    "wait for it to finish, or stop it"
                )

    @spawned("redrives")
    async def redrives(self, name: str, stop: bool = False) -> list[RedriveProgress]:
        """Return the progress of the latest redrive in each partition. With `stop`, stop the redrive first."""
        queue = await self._queue(name)
        last = (await self._statuses(queue))[:1] if stop else []
        empty_redrive = (
            redrive.redrive(QUEUE_SUBSCRIPTION, RedriveSpec(last[0].token, limit=0).to_list()) if last else []
        )
        for group in queue.groups if stop else ():
            if empty_redrive:  # record the token, so that a late handover from the previous partition is ignored
                with suppress(InUse):
                    await self._rpc.call(group, IdempotentCommandRpc(empty_redrive)).wait()
            done = False
            while not done:
                done = await self._rpc.call(
                    group, IdempotentCommandRpc(redrive.redrive_stop(QUEUE_SUBSCRIPTION))
                ).wait()
        return await self._statuses(queue)

    async def _statuses(self, queue: Topic) -> list[RedriveProgress]:
        """Collect the progress of the latest redrive and of any others still running.

        Partitions are queried in order, so a redrive that is handed to the next partition is not missed.
        """
        found: list[RedriveProgress] = []
        for number, group in enumerate(queue.groups):
            status = await self._rpc.call(group, RedriveStatusRpc()).wait()
            if status and (not found or status["state"] == "running" or status["token"] == found[0].token):
                found.append(convert({**status, "partition": number, "from_": status["from"]}, RedriveProgress))
        return found

    async def _queue(self, name: str) -> Topic:
        await self._metadata.read_barrier(name)
        return self._resolver.find(name, "queue")
