"""The leader's side of a redrive: moves dead letters back to their source queues, or to a given target.

The mover alternates between two steps. It reads some records and commits the target of each, which puts them into
one outbox per target. Then it sends a batch from each outbox, and commits that the batch has moved.

A target is named "queue/partition/Raft group", or "topic/#subscription id/Raft group" for a shared subscription.

Rule: a redrive removes a record only after its target has taken it. A record without a valid target stays.

A redrive with `spec.id_header` is an SQS move task, which gives each message a new id and timestamp. One with
`spec.keeps_schedule` moves ordinary messages, such as restored ones, with their delays and TTLs.

If the partitions share one message limit, they redrive one after the other. Each "passes on" the rest of the limit
to the next.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from hashlib import blake2b
from itertools import chain, pairwise
from typing import Any, NamedTuple

import structlog

from cluster.catalogue.topics import Topic
from cluster.model.dead_letter_counts import COUNTS
from cluster.model.topic_settings import QueueSettings
from node.partition.context import PartitionContext, TargetPartition
from node.partition.dead_letters.queue_mover import MOVE_RETRY_MS
from node.partition.dead_letters.routing_headers import with_source_route
from node.partition.dead_letters.schedule import is_dead_letter, scheduled_headers
from node.records.cache import RecordCache
from node.state.commands import redrive as redrive_commands
from node.state.dead_letter_outbox import (
    MOVE_RECORDS,
    DeadLetterSource,
    Headers,
    kept_headers,
    pack_head,
    subscription_of,
)
from node.state.machine import QUEUE_SUBSCRIPTION, PartitionState
from node.state.redrive import NO_SUBSCRIPTION, TARGET_DELETED, RedriveSpec
from node.structures.ranges import Range, extend
from plait.common.token_bucket import TokenBucket
from plait.wire.batch import Record, iterate_run
from plait.wire.errors import NotFound, Overloaded, PlaitError
from plait.wire.headers.dead_letters import PREFIX, SUBSCRIPTION, read_deaths
from plait.wire.headers.delivery import GROUP
from plait.wire.headers.jobs import read_origin, with_origin
from plait.wire.partitioning import partition_for_key, partitioning_key
from replication.runtime.promise import Promise
from replication.storage.log import GroupLog

_logger = structlog.get_logger("plait.partition")

WAITING_RECORDS_MAX = 4 * MOVE_RECORDS
"""Number of selected but not yet moved records at which a redrive stops selecting more."""
SELECT_RANGES_MAX = 64
"""Maximum offset ranges that one redrive step selects, summed over its targets."""
REDELIVER_RECORDS = 64
"""Maximum records that one command returns to a subscription. A retry, even by a leader of another release, must
name the same records, so this value must never change.
"""
NOT_A_DEAD_LETTER = "no dead letter"
NO_QUEUE = "its queue is gone"
FROM_TOPIC = "it comes from a topic"
OTHER_DEAD_LETTER_QUEUE = "its queue has other dead letters"
PAST_TTL = "it is past its TTL"
"""Reasons for skipping a record. They are stored in the log and sent to clients, so they must not change."""


class _DeadLetter(NamedTuple):
    """What a redrive needs to know about a record of the dead-letter queue."""

    offset: int
    origins: list[str]
    """The queues and topics that dead-lettered it, newest first."""
    key: bytes | None
    """Its key or message group."""
    subscription: str
    """The shared subscription that last dead-lettered it, or an empty string."""
    original_offset: int
    """Its offset in the queue or topic that last dead-lettered it, or -1 if it is not a dead letter."""
    producer_id: int
    """The producer that stored it here."""
    headers: Headers


class RedriveMover:
    """Moves a partition's dead letters back to their sources or a given target, one batch at a time."""

    def __init__(
        self,
        origin: DeadLetterSource,
        state: PartitionState,
        log: GroupLog,
        context: PartitionContext,
        submit: Callable[[list[Any]], Promise[Any]],
    ) -> None:
        """`submit` proposes a command and resolves with its result."""
        self.problem = ""
        """The error that is blocking the redrive, or an empty string."""
        self._origin = origin
        """This partition of the dead-letter queue. A message's `origins`, in contrast, are where it came from."""
        self._state = state
        self._log = log
        self._context = context
        self._submit = submit
        self._term = 0  # 0 while this replica does not lead
        self._running = False
        self._is_source: dict[str, bool] = {}  # by queue, whether it dead-letters to this one; kept for one step
        self._bucket: TokenBucket | None = None  # not replicated: a new leader starts with a full one

    def set_term(self, term: int) -> None:
        """Start working as the leader of `term`, or stop if `term` is 0."""
        self._term = term
        self.poll()

    def poll(self) -> None:
        """Start the background task if a redrive is unfinished."""
        if self._term and not self._running and not self._state.redrive.is_finished:
            self._running = True
            self._context.tasks.spawn(
                f"{self._origin.queue}/redrive", self._run, RecordCache(self._log, self._context.tasks)
            )

    async def _run(self, cache: RecordCache) -> None:
        clock = self._context.clock
        try:
            while self._term and not self._state.redrive.is_finished:
                term = self._term
                before = self._progress
                self.problem = await self._select_and_move(cache, term)
                if self.problem and self._progress == before:
                    _logger.warning("redrive waits", queue=self._origin.queue, error=self.problem)
                    await clock.sleep_ms(MOVE_RETRY_MS)
        finally:
            self._running = False
            self.problem = ""

    @property
    def _progress(self) -> tuple[int, int, int, bool]:
        """A value that changes whenever the redrive advances, or another one replaces it."""
        redrive = self._state.redrive
        return redrive.number, redrive.scan_offset, redrive.moved, redrive.passed_on

    async def _select_and_move(self, cache: RecordCache, term: int) -> str:
        """Select more records and move one batch to each target. Return the last error message, if any."""
        problem = ""
        try:
            await self._select(cache, term)
        except PlaitError as error:
            problem = error.message
        for target in list(self._state.redrive.outboxes):
            try:
                await self._move(cache, term, target)
            except PlaitError as error:  # one failing target must not block the others
                problem = f"{target}: {error.message}"
        if self._state.redrive.must_pass_on and term == self._term:
            try:
                await self._start_next_partition(term)
            except PlaitError as error:
                problem = f"the next partition: {error.message}"
        return problem

    async def _start_next_partition(self, term: int) -> None:
        """Continue the redrive on the next partition, with the rest of its message limit. Raises PlaitError."""
        await self._context.refresh_catalogue()  # the queue may have got more partitions
        redrive = self._state.redrive
        topic = self._context.topic(self._origin.queue)
        if not redrive.must_pass_on:
            return
        groups = topic.groups if topic is not None else ()
        if self._origin.group in groups[:-1]:  # this is not the last partition
            following = groups[groups.index(self._origin.group) + 1]
            spec = redrive.spec._replace(limit=redrive.remaining)
            command = redrive_commands.redrive(QUEUE_SUBSCRIPTION, spec.to_list())
            await self._context.submit_to_leader(following, command).wait()
        if term == self._term:
            await self._submit(redrive_commands.redrive_passed(QUEUE_SUBSCRIPTION, redrive.number)).wait()

    async def _select(self, cache: RecordCache, term: int) -> None:
        """Read the next records and commit each one's target queue and partition, which is chosen by key."""
        redrive = self._state.redrive
        shared = self._state.shared[QUEUE_SUBSCRIPTION]
        if not redrive.is_scanning or redrive.waiting >= WAITING_RECORDS_MAX:
            return
        # The window tracks the records' delivery states in a limited number of ranges, and each selected record
        # may split one. So it must have room for MOVE_RECORDS more.
        if shared.window.free_range_capacity(self._context.allows_large_windows()) < MOVE_RECORDS:
            raise Overloaded(
                "the skipped messages form too many separate ranges: consume or purge some of them",
                reason="ranges",
            )
        redrive_number = redrive.number
        scan_offset = redrive.scan_offset
        spec = redrive.spec
        records_left = redrive.remaining
        if spec.rate_per_s:
            if redrive.waiting:  # a blocked target must not get a burst when it recovers
                return
            records_left = min(records_left, await self._wait_for_tokens(spec.rate_per_s))
        records_allowed = records_left
        first = max(scan_offset, shared.window.floor)  # the records below the floor are settled
        scan_end = min(redrive.end_offset, first + MOVE_RECORDS)
        picks: dict[str, list[Range]] = {}  # offsets by target
        skipped: dict[str, int] = {}  # record counts by reason
        await self._context.refresh_catalogue()  # a key's partition depends on the target's partition count
        self._is_source.clear()
        # Only free records can move, and not those that a consumer has leased.
        candidates = shared.window.free_ranges(first, scan_end - 1) if first < scan_end else []
        for letter in await _read(cache, candidates):
            offset = letter.offset
            latest_origin = letter.origins[0] if letter.origins else None
            if spec.origin and spec.origin != latest_origin:
                continue
            if spec.subscription and spec.subscription != letter.subscription:
                continue
            if not records_left:  # the limit is used up, so the next step continues at this record
                scan_end = offset
                break
            target, reason = self._route(spec, letter)
            if not target:
                skipped[reason] = skipped.get(reason, 0) + 1
                continue
            extend(picks.setdefault(target, []), offset, offset)
            records_left -= 1
            picked_ranges = sum(map(len, picks.values()))
            if picked_ranges == SELECT_RANGES_MAX:
                scan_end = offset + 1
                break
        if spec.rate_per_s and self._bucket is not None:
            records_picked = records_allowed - records_left
            self._bucket.take(records_picked, self._context.clock.monotonic_ns())
        if term == self._term:
            chosen = list(picks.items())
            command = redrive_commands.redrive_step(
                QUEUE_SUBSCRIPTION, redrive_number, scan_offset, scan_end, chosen, list(skipped.items())
            )
            await self._submit(command).wait()

    async def _wait_for_tokens(self, rate_per_s: int) -> int:
        """Wait until the rate limit allows a message, and return how many it allows."""
        clock = self._context.clock
        if self._bucket is None or self._bucket.rate_per_s != rate_per_s:
            self._bucket = TokenBucket(rate_per_s, clock.monotonic_ns())
        while True:
            now_ns = clock.monotonic_ns()
            tokens = self._bucket.available(now_ns)
            if tokens:
                return tokens
            await clock.sleep_until(now_ns + self._bucket.next_token_ns(now_ns))

    def _route(self, spec: RedriveSpec, letter: _DeadLetter) -> tuple[str, str]:
        """Return the name of a message's target partition, or an empty name and the reason to skip it."""
        target, reason = self._choose_target(spec, letter.origins)
        if target is not None:
            if self._would_be_dropped(target, spec, letter):
                return "", PAST_TTL
            partition = self._partition_in(target, spec, letter)
            return f"{target.name}/{partition}/{target.groups[partition]}", ""
        if reason == FROM_TOPIC:
            return self._source_subscription(letter)
        return "", reason

    def _partition_in(self, target: Topic, spec: RedriveSpec, letter: _DeadLetter) -> int:
        """Choose a message's partition in `target`, normally by its message group or key.

        A restored message keeps its partition number, because its producer may not have chosen that by key.
        """
        if self._keeps_schedule(spec, letter.headers, letter.producer_id):
            queue = self._context.topic(self._origin.queue)
            groups = () if queue is None else queue.groups
            if len(groups) == len(target.groups) and self._origin.group in groups:
                return groups.index(self._origin.group)
        headers = dict(letter.headers)
        origin = read_origin(headers)
        if origin is not None and target.kind == "queue" and GROUP not in headers:
            partition, _ = origin
            if partition < len(target.groups):
                return partition  # a job keeps its id only there
        # A topic has no message groups, and needs each key in its own partition.
        key = letter.key if target.kind == "topic" else partitioning_key(letter.key, letter.headers)
        return 0 if key is None else partition_for_key(key, len(target.groups))

    def _would_be_dropped(self, target: Topic, spec: RedriveSpec, letter: _DeadLetter) -> bool:
        """Return whether a message is past its TTL, as in a restored queue, and `target` drops such messages."""
        drops = isinstance(target.settings, QueueSettings) and target.settings.expired == "drop"
        if not drops or not self._keeps_schedule(spec, letter.headers, letter.producer_id):
            return False
        expiry = self._state.shared[QUEUE_SUBSCRIPTION].window.attributes.expiry
        now_ms = self._context.clock.wall_ms()
        return any(expires_at_ms <= now_ms for _, _, expires_at_ms in expiry.within(letter.offset, letter.offset))

    def _keeps_schedule(self, spec: RedriveSpec, headers: Headers, producer_id: int) -> bool:
        """Return whether a message keeps its delay, TTL and partition. A dead-lettered message never does."""
        is_restored = bool(self._state.imported.export_id)  # whether this queue was restored from a backup
        return spec.keeps_schedule and not is_dead_letter(headers, producer_id, is_restored=is_restored)

    def _source_subscription(self, letter: _DeadLetter) -> tuple[str, str]:
        """Like `_route`, for a message whose headers say that a topic's subscription dead-lettered it.

        A client could forge those headers, but not the batch's producer id, which is from a range reserved for the
        broker. So the subscription's id and the Raft group of the topic's partition are decoded from that id.
        """
        topic = self._context.topic(letter.origins[0])
        subscription_id, group = subscription_of(letter.producer_id)
        if topic is None or group not in topic.groups:
            return "", FROM_TOPIC
        _, subscriptions = self._context.subscriptions(topic.topic_id)
        subscription = subscriptions.get(letter.subscription)
        if subscription is None:
            return "", NO_SUBSCRIPTION
        was_recreated = subscription.subscription_id != subscription_id
        if was_recreated and subscription.settings.filter is not None:  # its filter may not match the message
            return "", NO_SUBSCRIPTION
        if subscription.settings.dead_letter != self._origin.queue:
            return "", OTHER_DEAD_LETTER_QUEUE
        return f"{topic.name}/#{subscription.subscription_id}/{group}", ""

    def _choose_target(self, spec: RedriveSpec, origins: Sequence[str]) -> tuple[Topic | None, str]:
        """Return a message's target queue, or None and the reason to skip it.

        Without an explicit target, the message returns to one of its `origins`: the queues that dead-lettered it,
        newest first. The newest is tried first. Next come the queues that sent it to this queue on earlier visits.
        For example, with the origins [retry, this queue, orders], it tries retry and then orders.
        """
        # Only an SQS move task has a `target_group`. If its target is deleted, it skips the remaining messages.
        if spec.target_group and self._context.is_deleted(spec.target_group):
            return None, TARGET_DELETED
        if spec.target:
            target = self._context.topic(spec.target)
            if target is None:  # any other redrive is blocked by this error, and keeps retrying
                raise NotFound(f"the redrive target {spec.target} no longer exists")
            return target, ""
        first_reason = ""
        this_queue = self._origin.queue
        earlier_sources = [older for newer, older in pairwise(origins) if newer == this_queue]
        for origin in (*origins[:1], *earlier_sources):
            queue, reason = self._source_queue(spec, origin)
            if queue is not None:
                return queue, ""
            first_reason = first_reason or reason
        return None, first_reason or NOT_A_DEAD_LETTER

    def _source_queue(self, spec: RedriveSpec, origin: str) -> tuple[Topic | None, str]:
        """Return the queue named `origin`, or None and the reason why it is not a valid target.

        A producer can forge the origin header, so the queue must be in the requester's namespace and must use this
        queue as its dead-letter queue, directly or through an exchange.
        """
        queue = self._context.topic(origin) if origin.startswith(spec.namespace) else None
        if queue is None:
            return None, NO_QUEUE
        if queue.kind != "queue":  # every subscription would get the message again
            return None, FROM_TOPIC
        if origin not in self._is_source:
            router = self._context.dead_letter_router
            this_queue = self._origin.queue
            is_routed = router is not None and router.leads_to(queue, this_queue)
            self._is_source[origin] = is_routed or queue.settings.dead_letter == this_queue
        return (queue, "") if self._is_source[origin] else (None, OTHER_DEAD_LETTER_QUEUE)

    async def _move(self, cache: RecordCache, term: int, target: str) -> None:
        """Move the next batch for a target, if there is one."""
        redrive = self._state.redrive
        outbox = redrive.outboxes.get(target)
        if not outbox:
            return
        number = redrive.number
        group = self._origin.group
        name, partition_or_subscription, target_group = target.rsplit("/", 2)
        if self._context.is_deleted(int(target_group)):  # return the outbox's records to this queue
            if term == self._term:
                await self._submit(redrive_commands.redrive_back(QUEUE_SUBSCRIPTION, number, target)).wait()
            return
        if partition_or_subscription.startswith("#"):
            await self._redeliver(cache, term, target, int(partition_or_subscription[1:]), int(target_group))
            return
        spec = redrive.spec

        def headers(record: Record) -> Headers:
            if self._keeps_schedule(spec, record.headers, cache.producer_id(record.offset)):
                window = self._state.shared[QUEUE_SUBSCRIPTION].window
                scheduled = scheduled_headers(record, window, target_has_delay=spec.target_has_delay)
                return with_origin(scheduled, self._origin.partition, record.offset)  # a job keeps its id
            kept = with_source_route(kept_headers(record), name)
            if not spec.id_header:
                return kept
            return _with_new_id(kept, spec.id_header, seed=f"{spec.token}/{group}/{record.offset}")

        batch, (first, last) = await pack_head(
            cache, outbox, redrive.producer_id(group), headers, restamp=bool(spec.id_header)
        )
        if term == self._term:
            await self._context.send_dead_letters(
                TargetPartition(name, int(partition_or_subscription), int(target_group)), group, batch
            ).wait()
        # The target has stored the batch. Record that only if the term has not changed.
        if term == self._term:
            await self._submit(redrive_commands.redriven(QUEUE_SUBSCRIPTION, number, target, first, last)).wait()

    async def _redeliver(
        self, cache: RecordCache, term: int, target: str, subscription_id: int, group: int
    ) -> None:
        """Ask a shared subscription to deliver the originals of its next dead letters again."""
        number = self._state.redrive.number
        outbox = self._state.redrive.outboxes[target]
        head = outbox.head()
        dedup_key = [number, outbox.moved]  # by this, the subscription recognizes a retry
        first = head.first
        last = min(head.last, head.first + REDELIVER_RECORDS - 1)
        offsets = [letter.original_offset for letter in await _read(cache, [(first, last)])]
        if term != self._term:
            return
        command = redrive_commands.redeliver(subscription_id, self._origin.group, dedup_key, offsets)
        if self._context.allows_large_windows():
            command.append(True)  # the optional argument `large`
        refusals = await self._context.submit_to_leader(group, command).wait()
        if term == self._term:
            await self._submit(
                redrive_commands.redelivered(QUEUE_SUBSCRIPTION, number, target, first, last, refusals)
            ).wait()


def _with_new_id(headers: Headers, id_header: str, seed: str) -> Headers:
    """Drop the dead-letter history, and set a UUID that depends only on `seed`, so every leader picks the same."""
    digits = blake2b(seed.encode(), digest_size=15).hexdigest()
    # The fixed "4" and "8" are the version and variant digits of a random UUID.
    new_id = f"{digits[:8]}-{digits[8:12]}-4{digits[12:15]}-8{digits[15:18]}-{digits[18:]}"
    kept = [
        (name, value) for name, value in headers if name not in (id_header, COUNTS) and not name.startswith(PREFIX)
    ]
    return [*kept, (id_header, new_id.encode())]


async def _read(cache: RecordCache, ranges: list[Range]) -> list[_DeadLetter]:
    letters: list[_DeadLetter] = []
    for first, last in ranges:
        while first <= last:
            runs, first_uncached = cache.runs(first, last)
            for record in chain.from_iterable(iterate_run(run) for run in runs):
                deaths = read_deaths(record.headers)
                origins = [death.queue for death in deaths]
                original = deaths[0].offset if deaths else -1
                subscription = (dict(record.headers).get(SUBSCRIPTION) or b"").decode(errors="replace")
                producer_id = cache.producer_id(record.offset)
                letters.append(
                    _DeadLetter(
                        record.offset, origins, record.key, subscription, original, producer_id, record.headers
                    )
                )
            if first_uncached <= last:
                await cache.load(first_uncached)
            first = first_uncached
    return letters
