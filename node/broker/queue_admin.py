"""What operators do with the messages of a queue, as gateways see it: every call answered by a promise.

gateway ──> Acting ──a command for each partition──> Routes ──> whoever leads it
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

from msgspec import convert

from cluster.catalogue.topics import Topic
from cluster.model.features import DEPTH_FEATURE, check_features
from node.broker.requests import spawn_request
from node.broker.resolver import NameResolver
from node.broker.results import (
    RedriveProgress,
)
from node.metadata.service import Metadata
from node.records.entries import Command
from node.routing.rpc_client import Routes
from node.rpc.partition import ApplyAgain, Describe, RedriveStatus
from node.state.machine import QUEUE_SUBSCRIPTION
from node.state.redrive import ANY_NUMBER, Order
from plait.wire.errors import BadRequest, InUse, NotFound, PlaitError
from replication.runtime.actor import Promise
from replication.runtime.environment import Tasks


class Acting:
    """A part of Broker."""

    def __init__(self, metadata: Metadata, resolver: NameResolver, routes: Routes, tasks: Tasks) -> None:
        self._metadata = metadata
        self._resolver = resolver
        self._routes = routes
        self._tasks = tasks

    def purge(
        self, name: str, leased: bool = False, before: Mapping[int, int] | None = None, topic_id: int = 0
    ) -> Promise[int]:
        """Have all messages of a queue gone that nobody holds, or `leased`: those, too; how many there were.

        `before`: by partition, the offset up to which; others are left alone. Whoever names it may ask again when
        no answer came, and none is gone that was published in between. None: all that there is now.
        `topic_id`: only of this queue, not of one that was made later under the same name; 0: whichever has it.
        """
        return spawn_request(self._tasks, "purge", self._purge(name, leased, before, topic_id))

    async def _purge(self, name: str, leased: bool, before: Mapping[int, int] | None, topic_id: int) -> int:
        queue = await self._queue(name)
        if topic_id not in (0, queue.topic_id):
            raise NotFound(f"{name} was deleted, and made anew since; nothing of the new one was purged")
        if before is None:
            figures = [self._routes.ask(group, Describe()) for group in queue.groups]
            before = {number: (await each.wait()).partition["end"] for number, each in enumerate(figures)}
        if unknown := [number for number in before if number >= len(queue.groups)]:
            raise NotFound(
                f"{name} has the partitions 0 to {len(queue.groups) - 1}, not {unknown[0]}; nothing was purged"
            )
        gone, error = 0, None
        at = dict.fromkeys(before, 0)  # by partition that is not over, as far as it is
        while at:
            steps = {
                number: ApplyAgain([Command.PURGE, QUEUE_SUBSCRIPTION, first, before[number], leased])
                for number, first in at.items()
            }
            asked = {number: self._routes.ask(queue.groups[number], step) for number, step in steps.items()}
            for number, each in asked.items():
                try:
                    records, at[number], over = await each.wait()
                    gone += records
                except PlaitError as refusal:
                    error, over = refusal, True
                if over:
                    del at[number]
        if error is None:
            return gone
        if gone:
            raise type(error)(f"{gone:,} messages of other partitions are gone; {error.message}", **error.details)
        raise error

    def redrive(self, name: str, order: Order) -> Promise[list[RedriveProgress]]:
        """Begin to take dead letters back; how far each partition is, as `redrives`.

        Each goes to its key's partition of its target, exactly once. The same order (by its token) begins once,
        however often it is sent. Rejects with InUse while another one is under way, NotFound for a target that is
        not there.
        """
        return spawn_request(self._tasks, "redrive", self._redrive(name, order))

    async def _redrive(self, name: str, order: Order) -> list[RedriveProgress]:
        queue = await self._queue(name)
        if order.target == queue.name:
            raise BadRequest(f"{name} cannot take its own messages back; nothing was moved: name another queue")
        target = self._metadata.catalogue.topic(order.target) if order.target else queue
        if target is None or target.internal:
            raise NotFound(f"there is no queue or topic {order.target!r}; nothing was moved")
        if not order.token:
            raise BadRequest(
                "a redrive needs a token, by which it is known when it is sent again; nothing was moved"
            )
        order = order._replace(together=order.limit < ANY_NUMBER and len(queue.groups) > 1)
        if order.together:
            await self._see_none(queue, order.token)
        command = [Command.REDRIVE, QUEUE_SUBSCRIPTION, list(order)]
        for begun, group in enumerate(queue.groups[:1] if order.together else queue.groups):
            try:
                await self._routes.ask(group, ApplyAgain(command)).wait()
            except PlaitError as error:
                if not begun:
                    raise
                where = f"it has begun in {begun} of {len(queue.groups)} partitions, and not in the next"
                raise type(error)(f"{where}: {error.message}", **error.details)
        return await self._statuses(queue)

    async def _see_none(self, queue: Topic, token: str) -> None:
        """Of other orders: one that goes from partition to partition would wait for them. Raises InUse."""
        for each in await self._statuses(queue):
            if each.state == "running" and each.token != token:
                raise InUse(
                    f"a redrive is under way in partition {each.partition} of {queue.name}; no other was "
                    "begun: wait until it is over, or stop it"
                )

    def redrives(self, name: str, stop: bool = False) -> Promise[list[RedriveProgress]]:
        """How far the last redrive of each partition is that has had one; `stop`: it is to take no more."""
        return spawn_request(self._tasks, "redrives", self._redrives(name, stop))

    async def _redrives(self, name: str, stop: bool) -> list[RedriveProgress]:
        queue = await self._queue(name)
        last = (await self._statuses(queue))[:1] if stop else []
        nothing = [Command.REDRIVE, QUEUE_SUBSCRIPTION, list(Order(last[0].token, limit=0))] if last else []
        for group in queue.groups if stop else ():
            if nothing:  # the partition before may be passing the order on: should it come late, it is known here
                with suppress(InUse):
                    await self._routes.ask(group, ApplyAgain(nothing)).wait()
            over = False
            while not over:
                over = await self._routes.ask(group, ApplyAgain([Command.REDRIVE_STOP, QUEUE_SUBSCRIPTION])).wait()
        return await self._statuses(queue)

    async def _statuses(self, queue: Topic) -> list[RedriveProgress]:
        """Of the last order, and what is under way of others. One after the other: what a partition has passed on
        to the next one is seen there, then."""
        found: list[RedriveProgress] = []
        for number, group in enumerate(queue.groups):
            status = await self._routes.ask(group, RedriveStatus()).wait()
            if status and (not found or status["state"] == "running" or status["token"] == found[0].token):
                found.append(convert({**status, "partition": number, "from_": status["from"]}, RedriveProgress))
        return found

    async def _queue(self, name: str) -> Topic:
        await self._metadata.confirm()
        check_features(DEPTH_FEATURE, self._metadata.catalogue.features)
        return self._resolver.find(name, "queue")
