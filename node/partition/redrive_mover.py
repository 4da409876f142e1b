"""The leader's side of a redrive: reads whence dead letters came, and moves them there, one batch at a time."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import chain, pairwise
from typing import Any

import structlog

from cluster.admission.rates import NS_PER_MS
from cluster.catalogue.topics import Topic
from node.partition.context import PartitionContext
from node.partition.dead_letter_mover import MOVE_RETRY_MS
from node.records.cache import RecordSource
from node.records.entries import Command
from node.state.dead_letter_outbox import MOVE_RECORDS, Letter, kept, pack_head
from node.state.machine import QUEUE_SUBSCRIPTION, PartitionState
from node.state.redrive import Order
from node.structures.ranges import Range, extend
from plait.wire.batch import iterate_run
from plait.wire.dead_letters import read_deaths
from plait.wire.errors import NotFound, Overloaded, PlaitError
from plait.wire.partitioning import partition_for_key
from plait.wire.priority_batch import home_of
from replication.runtime.actor import Promise
from replication.storage.log import GroupLog

_logger = structlog.get_logger("plait.partition")

WAITING_RECORDS_MAX = 4 * MOVE_RECORDS
"""Records of one redrive that are taken and have not arrived, from which on no more are taken."""
TAKE_RANGES_MAX = 64
"""Pieces that are taken in one step: where neighbours go to different queues, each is one."""
NO_DEATH = "no dead letter"
NO_QUEUE = "its queue is gone"
OF_A_TOPIC = "it comes from a topic"
NOT_OURS = "its queue has other dead letters"
"""Why records stay where they are."""


class Redriving:
    """At most one task; none while no redrive is under way."""

    def __init__(
        self,
        letter: Letter,
        state: PartitionState,
        log: GroupLog,
        context: PartitionContext,
        submit: Callable[[list[Any]], Promise[Any]],
    ) -> None:
        """`submit`: have a command applied."""
        self.problem = ""
        """Why it does not go on now."""
        self._letter = letter
        self._state = state
        self._log = log
        self._context = context
        self._submit = submit
        self._term = 0
        self._running = False

    def begin(self, term: int) -> None:
        """This replica leads a new term (0: it leads no more)."""
        self._term = term
        self.look()

    def look(self) -> None:
        """There may be something to do."""
        if self._term and not self._running and not self._state.redrive.is_over:
            self._running = True
            self._context.tasks.spawn(
                f"{self._letter.queue}/redrive", self._run, RecordSource(self._log, self._context.tasks)
            )

    def status(self) -> dict[str, Any]:
        """How far it is, for people; `problem` says why it does not go on."""
        redrive = self._state.redrive
        return {**redrive.status(), "problem": self.problem} if redrive.number else {}

    async def _run(self, source: RecordSource) -> None:
        clock = self._context.clock
        try:
            while (term := self._term) and not self._state.redrive.is_over:
                before = self._progress
                self.problem = await self._take_and_move(source, term)
                if self.problem and self._progress == before:
                    _logger.warning("redrive waits", queue=self._letter.queue, error=self.problem)
                    await clock.sleep_until(clock.monotonic_ns() + MOVE_RETRY_MS * NS_PER_MS)
        finally:
            self._running = False
            self.problem = ""

    @property
    def _progress(self) -> tuple[int, int, int, bool]:
        redrive = self._state.redrive
        return redrive.number, redrive.at, redrive.moved, redrive.passed_on

    async def _take_and_move(self, source: RecordSource, term: int) -> str:
        """Take some more, and move a batch to each target; what kept that from being done, as far as it did."""
        problem = ""
        try:
            await self._take(source, term)
        except PlaitError as error:
            problem = error.message
        for target in list(self._state.redrive.outboxes):
            try:
                await self._move(source, term, target)
            except PlaitError as error:  # the others are not held up by it
                problem = f"{target}: {error.message}"
        if self._state.redrive.is_to_pass_on and term == self._term:
            try:
                await self._pass_on(term)
            except PlaitError as error:
                problem = f"the next partition: {error.message}"
        return problem

    async def _pass_on(self, term: int) -> None:
        """Have the next partition begin with what is left of the limit. Raises PlaitError."""
        redrive, topic = self._state.redrive, self._context.topic(self._letter.queue)
        groups = topic.groups if topic is not None else ()
        if self._letter.group in groups[:-1]:
            following = groups[groups.index(self._letter.group) + 1]
            order = redrive.order._replace(limit=redrive.left)
            command = [Command.REDRIVE, QUEUE_SUBSCRIPTION, list(order)]
            await self._context.apply_elsewhere(following, command).wait()
        if term == self._term:
            await self._submit([Command.REDRIVE_PASSED, QUEUE_SUBSCRIPTION, redrive.number]).wait()

    async def _take(self, source: RecordSource, term: int) -> None:
        """Look at the next records, and have those taken that go somewhere, each to its key's partition."""
        redrive, shared = self._state.redrive, self._state.shared[QUEUE_SUBSCRIPTION]
        if not redrive.is_looking or redrive.waiting >= WAITING_RECORDS_MAX:
            return
        if shared.window.range_room < MOVE_RECORDS:
            raise Overloaded("what stays is in too many pieces: consume or purge some of it", reason="ranges")
        number, at, order, left = redrive.number, redrive.at, redrive.order, redrive.left
        first = max(at, shared.window.floor)
        until = min(redrive.before, first + MOVE_RECORDS)
        picks: dict[str, list[Range]] = {}
        stayed: dict[str, int] = {}
        for offset, origins, key in await _read(
            source, shared.window.free(first, until - 1) if first < until else []
        ):
            if order.origin and order.origin not in origins[:1]:
                continue
            if not left:
                until = offset
                break
            target, why = self._whither(order, origins)
            if target is None:
                stayed[why] = stayed.get(why, 0) + 1
                continue
            partition = partition_for_key(key, len(target.groups)) if key is not None else 0
            name = f"{target.name}/{partition}/{target.groups[partition]}"
            extend(picks.setdefault(name, []), offset, offset)
            left -= 1
            if sum(map(len, picks.values())) == TAKE_RANGES_MAX:
                until = offset + 1
                break
        if term == self._term:
            chosen = [[target, ranges] for target, ranges in picks.items()]
            command = [Command.REDRIVE_STEP, QUEUE_SUBSCRIPTION, number, at, until, chosen, list(stayed.items())]
            await self._submit(command).wait()

    def _whither(self, order: Order, origins: Sequence[str]) -> tuple[Topic | None, str]:
        """Where a message goes that says where it died, the last time first; or why it stays. Raises NotFound.

        It died here, too, if it has come back from this queue's own dead letters: it goes to where it was before.
        """
        if order.target:
            target = self._context.topic(order.target)
            if target is None:
                raise NotFound(f"there is no {order.target} any more")
            return target, ""
        refused = ""
        before = [former for later, former in pairwise(origins) if later == self._letter.queue]
        for origin in (*origins[:1], *before):
            queue, why = self._home(order, origin)
            if queue is not None:
                return queue, ""
            refused = refused or why
        return None, refused or NO_DEATH

    def _home(self, order: Order, origin: str) -> tuple[Topic | None, str]:
        """The queue of that name, or why nothing goes there.

        Anybody can write it into a message: it goes there only if that queue's dead letters come here, and if it
        is one of whoever asks.
        """
        queue = self._context.topic(origin) if origin.startswith(order.namespace) else None
        if queue is None:
            return None, NO_QUEUE
        if queue.kind != "queue":  # all its subscriptions would get it, not the one that gave it up
            return None, OF_A_TOPIC
        return (queue, "") if queue.settings.dead_letter == self._letter.queue else (None, NOT_OURS)

    async def _move(self, source: RecordSource, term: int, target: str) -> None:
        """Move the next batch for a target, if there is one."""
        redrive = self._state.redrive
        outbox = redrive.outboxes.get(target)
        if not outbox:
            return
        number, group = redrive.number, self._letter.group
        if self._context.is_deleted(int(target.rpartition("/")[2])):
            if term == self._term:
                await self._submit([Command.REDRIVE_BACK, QUEUE_SUBSCRIPTION, number, target]).wait()
            return
        batch, moved = await pack_head(source, outbox, redrive.producer_id(group), kept)
        if term == self._term:
            await self._context.send_dead_letters(target, group, batch).wait()
        # the answer came from the target's disk: whoever leads here now may say so, nobody else
        if term == self._term:
            await self._submit([Command.REDRIVEN, QUEUE_SUBSCRIPTION, number, target, *moved]).wait()


async def _read(source: RecordSource, ranges: list[Range]) -> list[tuple[int, list[str], bytes | None]]:
    """(offset, the queues where it died, the last one first, key or group) of each of these."""
    found: list[tuple[int, list[str], bytes | None]] = []
    for first, last in ranges:
        while first <= last:
            runs, following = source.runs(first, last)
            for record in chain.from_iterable(iterate_run(run) for run in runs):
                origins = [death.queue for death in read_deaths(record.headers)]
                key = record.key if record.key is not None else home_of(record.headers)
                found.append((record.offset, origins, key))
            if following <= last:
                await source.load(following)
            first = following
    return found
