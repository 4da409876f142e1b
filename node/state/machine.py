"""A partition's replicated state machine.

Batch entries advance the next offset and update the producer, deduplication and time indexes. Command entries go
to the handlers in node/state/commands/. Replicas that apply the same entries have equal states. Leader-only state,
such as waiting clients and uncommitted proposals, lives in node/partition/.

A method that returns `Steps` is a generator, which yields between chunks of work.

Rule: storage may free only what `live_entries` leaves out. A queue's start offset never passes an unsettled
record, and a topic's never passes a pending dead letter. Ended jobs and their results lie below it, and are live.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import chain
from typing import Any

import cbor2
from msgspec import msgpack
from msgspec.structs import replace

from cluster.model.time_shift import TimeShift
from cluster.model.topic_settings import Settings, TopicSettings
from node.delivery.attributes import RecordAttributes
from node.delivery.discard_counts import RETENTION, DiscardCounts
from node.delivery.record_state import UNDELIVERED, RecordState
from node.delivery.snapshot import restore_subscription, snapshot_subscription
from node.delivery.subscription import SharedSubscription
from node.records.entries import (
    HAS_ATTRIBUTES,
    HAS_OUTCOMES,
    HAS_PRODUCERS,
    HAS_STAMP,
    KEEPS_PRODUCERS,
    KEEPS_SENDERS,
    KIND_BATCH,
    KIND_COMMANDS,
    LEASE_POSITIONS,
    batch_of,
    counts_discards,
    decode_commands,
    read_attributes,
    read_envelope,
    read_producers,
    read_stamp,
)
from node.records.job_options import ORDINARY_JOB, decode_job_options
from node.records.redis.stream_ids import Stamp
from node.state.commands.redis.runs import RunResult, apply_run
from node.state.commands.table import apply_command
from node.state.compaction import CompactionState
from node.state.dead_letter_outbox import NO_TARGET, DeadLetterTarget, Outbox
from node.state.dedup import NO_HOLD, DedupTable, ResizeHold
from node.state.forward_dedup import ForwardDedupTable
from node.state.import_progress import ImportProgress
from node.state.jobs.endings import collect_endings
from node.state.jobs.tracker import JobTracker
from node.state.mirror import NOT_MIRRORED, MirrorState
from node.state.producers import ProducerTable
from node.state.queue_usage import QueueUsage
from node.state.redis.stream import StreamMarks, StreamState
from node.state.redis.stream_groups import StreamGroups
from node.state.redrive import Redrive
from node.state.subscriptions import NO_FILTER, TopicSubscription, restored_subscriptions
from node.state.subscriptions import QUEUE_SUBSCRIPTION as QUEUE_SUBSCRIPTION
from node.state.time_index import TimeIndex
from node.state.transactions import Transactions
from node.structures.incremental_free import Garbage
from node.structures.paged_ranges import paged
from node.structures.ranges import RangeSet
from plait.wire.backup.tiers import NO_TIER, Tier
from plait.wire.batch import BatchHeader, read_header
from replication.machine.interface import Entry, NewerVersion, Range, Steps, gather_steps, run_steps
from replication.machine.snapshot_encoding import encode_in_steps

SNAPSHOT_VERSION = 4
"""Version 2 added forward ids, 3 deduplication ids, and 4 a map of named parts. Missing fields are read as empty.
Version 4 is written only if a named part is non-empty.
"""


class PartitionState:
    """The state that results from applying one partition's log entries."""

    def __init__(self, is_queue: bool) -> None:
        self.is_queue = is_queue
        self.start_offset = 0  # the lowest readable offset
        self.next_offset = 0  # the offset of the next record; start_offset <= next_offset
        self.log_time_ms = 0  # the highest log time applied; only a rewind after a clock error lowers it
        self.rewound: TimeShift | None = None  # the last such rewind, until it is undone
        # A leader may serve only once its copy of the cluster's metadata has this version. It never decreases.
        self.barrier_version = 0
        # Older versions scaled AMQP priorities to 0..9. This is set once the stored messages have their exact
        # priorities back (node/migrations/priorities.py).
        self.has_exact_priorities = False
        self.producers = ProducerTable()
        self.forward_dedup = ForwardDedupTable()  # recognizes retries of publishes that other nodes forward
        self.time_index = TimeIndex()
        self.outbox = Outbox()  # a queue's dead letters that have yet to reach their target
        self.dedup = DedupTable()  # the messages' own deduplication ids
        self.dedup_claims = DedupTable()  # which partition has each id that hashes to this one
        self.resize_hold = NO_HOLD
        self.redrive = Redrive()  # the progress of moving dead letters out of this queue
        self.usage = QueueUsage()  # consumers and idle time, for exclusive use, auto-delete and expiry
        self.discards = DiscardCounts({})  # how many messages were discarded, and why
        self.compaction = CompactionState()
        self.stream_marks = StreamMarks()  # the counters of a Redis stream
        self.stream_groups = StreamGroups()
        self.imported = ImportProgress()  # the restore of a backup into this partition
        self.tier = NO_TIER  # the old offset ranges ("spans") that are only in the archive
        self.mirror = NOT_MIRRORED  # the copying of this partition from or to another broker
        self.jobs: JobTracker | None = None  # created by a queue's first job
        self.shared: dict[str, SharedSubscription] = {}
        """The delivery state of each shared subscription, by name. A queue has only QUEUE_SUBSCRIPTION."""
        self.topic_subscriptions: dict[str, TopicSubscription] = {}
        """For a topic, the additional state of each subscription in `shared`."""
        self.subscriptions_changed = False
        """Set when a subscription is created, replaced or deleted. The partition clears it after reacting."""
        self.may_be_fair = False
        """Whether a subscription may have `fair_by`, which makes its tenants take turns.

        A change of a subscription's rules sets this, and the leader clears it if none has `fair_by`.
        """
        if is_queue:
            self.shared[QUEUE_SUBSCRIPTION] = SharedSubscription(0)
        self.transactions = Transactions(self.is_queue, self.shared, self.dedup, self.compaction)

    @property
    def last_stable_offset(self) -> int:
        """The exclusive end of what readers may see. No open transaction has records below this offset."""
        return max(self.start_offset, self.transactions.last_stable_offset(self.next_offset))

    @property
    def stream(self) -> StreamState:
        return StreamState(self)

    def apply(self, entry: Entry) -> list[Any]:
        """Apply a log entry. Return [(base offset, log time)] for a batch, or one result per command."""
        if entry.kind == KIND_BATCH:
            return [self._apply_batch(entry)]
        if entry.kind == KIND_COMMANDS:
            entry_time_ms, commands = decode_commands(entry.payload)
            log_time_ms = self._advance_time(entry_time_ms)
            # Each command gets a unique id from its place in the log. A new lease takes that id as its own.
            first_id = entry.index * LEASE_POSITIONS
            was_importing = self.imported.is_active
            results = []
            for position, command in enumerate(commands):
                results.append(apply_command(self, first_id + position, log_time_ms, command))
                self._after_command(log_time_ms)
            # Entries in an older format do not add to the replicated counts of discards.
            is_counted = counts_discards(entry.payload)
            self.discards.collect(self.shared, replicated=is_counted)
            if was_importing or not is_counted:
                self._count_trimmed_records()
            self._check_counts()
            return results
        raise NewerVersion(f"this version does not know log entries of kind {entry.kind}; upgrade this node")

    def live_entries(self) -> Sequence[Range]:
        """Return the offset ranges whose batches storage must retain."""
        if not self.tier.spans:
            return self.retained_entries()
        local = paged(self.retained_entries())
        local.remove_below(self.tier.end)
        return local

    def first_needed(self, offset: int) -> int | None:
        """Return the lowest offset, from `offset` on, of a record that a reader may still get from the log."""
        if self.is_queue:
            needed = self.shared[QUEUE_SUBSCRIPTION].window.first_unsettled(max(offset, self.start_offset))
        else:
            needed = self.compaction.next_kept(max(offset, self.start_offset, self.tier.end))
        if self.jobs is not None and (kept := next(self.jobs.kept.ranges_from(offset), None)):
            return min(needed, max(offset, kept[0]))
        is_stored = self.start_offset <= needed < self.next_offset
        return needed if is_stored else None

    def archived_bytes(self) -> int:
        """Estimate the part of `backlog_bytes` that has left the nodes."""
        if not self.tier.spans:
            return 0
        local_bytes = self.time_index.bytes_between(self.tier.end, self.next_offset)
        return max(0, self.backlog_bytes() - local_bytes)

    def retained_entries(self) -> Sequence[Range]:
        """Like `live_entries`, but also include the offsets that are only in the archive."""
        if self.jobs is not None and self.jobs.kept:
            return self._with_unsettled(self.jobs)
        if self.start_offset >= self.next_offset:  # empty, except for the batches of an unfinished import
            return self.imported.live_entries() if self.imported.end else []
        if self.is_queue:
            return self.shared[QUEUE_SUBSCRIPTION].live_ranges(self.next_offset)
        if not self.compaction:
            return [(self.start_offset, self.next_offset - 1)]
        # Leased, locked and dead-lettered records must stay readable even if compaction has removed them.
        held = chain.from_iterable(
            subscribed.pinned_ranges(self.compaction.end) for subscribed in self.topic_subscriptions.values()
        )
        return self.compaction.live(self.start_offset, self.next_offset - 1, held)

    def _with_unsettled(self, jobs: JobTracker) -> Sequence[Range]:
        shared = self.shared[QUEUE_SUBSCRIPTION]
        if shared.backlog_records(self.next_offset) == jobs.unfinished.count:  # the queue has only jobs
            return jobs.kept.frozen()
        fewer, more = sorted((jobs.kept.frozen(), shared.live_ranges(self.next_offset)), key=len)
        live = paged(more)
        live.add(fewer)
        return live

    def backlog_records(self) -> int:
        """Count a queue's unsettled records, except those being moved away, or a topic's retained records."""
        if self.is_queue:
            leaving = self.outbox.records + self.redrive.waiting
            return self.shared[QUEUE_SUBSCRIPTION].backlog_records(self.next_offset) - leaving
        return self.next_offset - self.start_offset - self.compaction.removed_records

    def delivery_state(self, offset: int) -> RecordState:
        """Return the delivery state of a queue's pending dead letter."""
        runs = self.shared[QUEUE_SUBSCRIPTION].window.runs(offset, offset)
        if not runs:
            return UNDELIVERED
        _, _, state = runs[0]
        return state

    @property
    def attributed_records(self) -> int:
        """The number of unsettled records with delivery attributes."""
        unique_keys = 0 if self.jobs is None else self.jobs.unique_keys
        return unique_keys + sum(shared.window.attributed_records for shared in self.shared.values())

    def backlog_bytes(self) -> int:
        """Estimate the backlog's size from its record count and the mean record size."""
        return self.backlog_records() * self.mean_record_bytes()

    def surplus_records(self, records: int | None, size_bytes: int | None) -> int:
        """Count the records by which a queue's backlog exceeds the given limits.

        Records of open transactions are excluded, so that nothing is evicted for a publish that may be aborted.
        """
        backlog = self.backlog_records() - self.transactions.held_records
        surplus_by_count = 0 if records is None else backlog - records
        surplus_by_size = 0
        if size_bytes is not None:
            records_that_fit = size_bytes // max(1, self.mean_record_bytes())
            surplus_by_size = backlog - records_that_fit
        return max(0, surplus_by_count, surplus_by_size)

    def mean_record_bytes(self) -> int:
        """Return the mean size of the retained records, including batch headers, or 0 for an empty log."""
        records = self.next_offset - self.start_offset
        return self.time_index.live_bytes // records if records else 0

    def cost(self, subscription: str, first: int, last: int) -> int:
        """Estimate the work of updating offsets first..last, as the number of stored ranges that they touch."""
        shared = self.shared.get(subscription)
        if shared is None:
            return 1
        return shared.cost(first, last) + self.compaction.count_overlapping(first, last)

    def split_item(self, subscription: str, item: Sequence[int], budget: int) -> Iterable[Sequence[int]]:
        """Split a (lease id, first, last) item into chunks that each span about `budget` stored ranges."""
        shared = self.shared.get(subscription)
        lease_id, first, last = item
        return shared.split_item(lease_id, first, last, budget) if shared is not None else (item,)

    def retention_point(self, settings: Settings, log_time_ms: int, factor: int = 1) -> int:
        """Return the offset below which a topic's records exceed its retention limits multiplied by `factor`.

        The result never passes the last stable offset, because readers have not seen later records yet.
        """
        if not isinstance(settings, TopicSettings) or settings.cleanup == "compact":
            return self.start_offset
        age_ms = None if settings.retention_ms is None else settings.retention_ms * factor
        size_bytes = None if settings.retention_bytes is None else settings.retention_bytes * factor
        return min(self.time_index.trim_point(log_time_ms, age_ms, size_bytes), self.last_stable_offset)

    def retention_due_ms(self, settings: Settings) -> int | None:
        """Return the log time at which retention can next trim, or None if time alone will not trigger it."""
        if not isinstance(settings, TopicSettings) or settings.cleanup == "compact":
            return None
        return self.time_index.trim_due_ms(settings.retention_ms, settings.retention_bytes)

    def snapshot(self) -> bytes:
        """Encode the state. Equal states give equal bytes."""
        return run_steps(self.frozen())

    def frozen(self) -> Steps[bytes]:
        """Encode a point-in-time snapshot, yielding between chunks so the event loop is not blocked."""
        fields = [
            self.is_queue,
            self.start_offset,
            self.next_offset,
            self.log_time_ms,
            self.producers.snapshot(),
            self.time_index.snapshot(),
            self.outbox.snapshot(),
            _subscription_rows([(name, snapshot_subscription(self.shared[name])) for name in sorted(self.shared)]),
            self.forward_dedup.snapshot(),
            self.dedup.snapshot(),
        ]
        return encode_in_steps(_snapshot(fields, self._parts()))

    def _parts(self) -> dict[str, Any]:
        """Return the optional sections of a snapshot, by name. `_snapshot` omits the empty ones.

        The names are stored on disk, so some differ from those of today's attributes. "cancelled" and
        "lost_several" list consumers that still hold records, although they were cancelled or have lost a lease.
        """
        parts: dict[str, Any] = {
            "cancelled": {
                name: sorted(shared.window.cancelled)
                for name, shared in sorted(self.shared.items())
                if shared.window.cancelled
            },
            "compacted": self.compaction.snapshot(),
            "dedup_claims": self.dedup_claims.snapshot() if self.dedup_claims else None,
            "discards": self.discards.snapshot(),
            "dropped_by": [[node, *counted] for node, counted in sorted(self.discards.node_totals.items())],
            "exact_priorities": self.has_exact_priorities,
            "heeded": self.barrier_version,
            "import_origin": self.imported.origin_snapshot(),
            "imported": self.imported.snapshot(),
            "lost_several": {
                name: sorted(shared.window.lost_several)
                for name, shared in sorted(self.shared.items())
                if shared.window.lost_several
            },
            "cancelling": {
                name: list(shared.cancelling) for name, shared in self.shared.items() if shared.cancelling
            },
            "jobs": None if self.jobs is None else self.jobs.snapshot(),
            "mirror": msgpack.encode(self.mirror) if self.mirror.epoch else None,
            "redrive": self.redrive.snapshot(),
            "resize_hold": list(self.resize_hold) if self.resize_hold != NO_HOLD else None,
            "rewound": list(self.rewound) if self.rewound else None,
            "stream": self.stream_marks.snapshot(),
            "stream_groups": self.stream_groups.snapshot(),
            "subscribed": {
                name: self.topic_subscriptions[name].snapshot() for name in sorted(self.topic_subscriptions)
            },
            "tier": msgpack.encode(self.tier) if self.tier.version else None,
            "transactions": self.transactions.snapshot(),
            "usage": self.usage.snapshot(),
        }
        if self.outbox.target != NO_TARGET:
            parts["direction"] = list(self.outbox.target)
        return dict(sorted(parts.items()))

    def restore(self, state: bytes) -> None:
        """Replace the state with a snapshot's. Raises NewerVersion for an unknown format."""
        self.adopt(run_steps(self.restored(state)))

    def adopt(self, other: PartitionState) -> list[Garbage]:
        """Take over the state of `other`, which must not be used again. Return the old containers to free."""
        garbage = [container for shared in self.shared.values() for container in shared.window.take_garbage()]
        vars(self).update(vars(other))
        return garbage

    @classmethod
    def restored(cls, snapshot: bytes) -> Steps[PartitionState]:
        """Restore a snapshot, yielding between chunks. Raises NewerVersion for an unknown format."""
        version, *fields = cbor2.loads(snapshot)
        if version > SNAPSHOT_VERSION:
            raise NewerVersion(
                f"partition snapshot has version {version}, but this node reads up to {SNAPSHOT_VERSION}; "
                "upgrade this node"
            )
        is_queue, start_offset, next_offset, log_time_ms, producers, time_index, outbox, shared, *later = fields
        # Versions 2, 3 and 4 each appended one field. Use empty values for those that this snapshot lacks.
        defaults: list[Any] = [ForwardDedupTable().snapshot(), [], {}]
        missing = defaults[len(later) :]
        forward_dedup, dedup, parts = later + missing
        state = cls(is_queue)
        state.start_offset = start_offset
        state.next_offset = next_offset
        state.log_time_ms = log_time_ms
        state.forward_dedup = ForwardDedupTable.restored(forward_dedup)
        state.dedup = yield from DedupTable.restored(dedup)
        state.dedup_claims = yield from DedupTable.restored(parts.get("dedup_claims", ()))
        state.resize_hold = ResizeHold(*parts["resize_hold"]) if "resize_hold" in parts else NO_HOLD
        state.producers = yield from ProducerTable.restored(producers)
        state.outbox = Outbox.restored(outbox)
        state.outbox.target = DeadLetterTarget(*parts.get("direction", NO_TARGET))
        state.redrive = Redrive.restored(parts.get("redrive", []))
        state.discards = DiscardCounts(parts.get("discards", {}))
        state.discards.node_totals = {
            node: (incarnation, total) for node, incarnation, total in parts.get("dropped_by", ())
        }
        state.barrier_version = parts.get("heeded", 0)
        state.has_exact_priorities = parts.get("exact_priorities", False)
        state.rewound = TimeShift(*parts["rewound"]) if "rewound" in parts else None
        state.usage = QueueUsage.restored(parts.get("usage", ()))
        state.compaction = CompactionState.restored(parts.get("compacted", ()))
        state.stream_marks = StreamMarks.restored(parts.get("stream", ()))
        state.stream_groups = yield from StreamGroups.restored(parts.get("stream_groups", ()))
        state.imported = ImportProgress.restored(parts.get("imported", ()), parts.get("import_origin", ()))
        state.tier = msgpack.decode(parts["tier"], type=Tier) if "tier" in parts else NO_TIER
        state.mirror = msgpack.decode(parts["mirror"], type=MirrorState) if "mirror" in parts else NOT_MIRRORED
        state.time_index = TimeIndex.restored(time_index)
        subscribed = parts.get("subscribed", {})
        lost_several = parts.get("lost_several", {})
        for name, encoded in shared:
            yield  # lets other tasks run between subscriptions
            filtered_until = NO_FILTER
            if name in subscribed:
                _, _, _, filtered_until, *_ = subscribed[name]  # see `TopicSubscription.snapshot`
            state.shared[name] = yield from restore_subscription(encoded, filtered_until)
            state.shared[name].history.since_ms = log_time_ms
            state.shared[name].window.lost_several = dict.fromkeys(lost_several.get(name, ()))
            state.shared[name].window.cancelled = dict.fromkeys(parts.get("cancelled", {}).get(name, ()))
            state.shared[name].cancelling = RangeSet(parts.get("cancelling", {}).get(name, ())) or None
        if "jobs" in parts:
            state.jobs = yield from JobTracker.restored(parts["jobs"])
            state.shared[QUEUE_SUBSCRIPTION].endings = []
        state.topic_subscriptions = restored_subscriptions(subscribed, state.shared)
        state.transactions = Transactions(is_queue, state.shared, state.dedup, state.compaction)
        yield from state.transactions.restore(parts.get("transactions", []))
        state._count_trimmed_records()
        return state

    def _advance_time(self, log_time_ms: int) -> int:
        """Advance the log time to an entry's, never backwards. A replica's own clock never affects the state."""
        if log_time_ms > self.log_time_ms:
            self.log_time_ms = log_time_ms
        for shared in self.shared.values():
            shared.history.now_ms = self.log_time_ms
        return self.log_time_ms

    def _apply_batch(self, entry: Entry) -> tuple[int, int] | tuple[int, int, RunResult | None]:
        """Return the base offset and the log time. A batch that is a Redis run also returns that run's result."""
        if self.imported.is_active:
            # A restore sends its batches first, and then a snapshot that covers them. So only note their end.
            self.imported.end = entry.base_offset + entry.record_count
            return entry.base_offset, self.log_time_ms
        envelope = read_envelope(entry.payload)
        log_time_ms = self._advance_time(envelope.log_time_ms)
        batch = batch_of(entry.payload)
        header = read_header(batch)
        if header.base_offset != entry.base_offset or entry.base_offset != self.next_offset:
            raise AssertionError(f"the batch does not start at the next offset, {self.next_offset}")
        if envelope.flags & HAS_OUTCOMES:
            self._apply_outcomes(header.count, len(batch), log_time_ms)
            return header.base_offset, log_time_ms
        stamp = Stamp.decode(read_stamp(entry.payload)) if envelope.flags & HAS_STAMP else None
        if stamp is not None and stamp.program:
            self.stream_marks.last_id = self.stream.last_id  # an implicit ID depends on the time index
            self.time_index.add(header.base_offset, header.count, len(batch), log_time_ms, header.max_timestamp_ms)
            result = apply_run(self, log_time_ms, stamp)
            self.discards.collect(self.shared, replicated=True)
            return header.base_offset, log_time_ms, result
        # The tables `producers` and `forward_dedup` recognize retries, and evict old rows as they record new ones.
        # Two flags of the entry limit that. `keeps_senders` spares the producers and forwarding nodes that may
        # still retry, and `keeps_idle` spares the producers that only look idle because the clock has jumped.
        keeps_senders = (envelope.flags & KEEPS_SENDERS) != 0
        keeps_idle = (envelope.flags & KEEPS_PRODUCERS) != 0
        if header.producer_id >= 0:
            self.producers.record(
                header.producer_id,
                header.producer_epoch,
                header.base_sequence,
                header.count,
                header.base_offset,
                log_time_ms,
                keeps_senders,
                keeps_idle,
            )
        elif envelope.flags & HAS_PRODUCERS:  # each record has its own producer, and counts as a batch of 1
            for offset, producer in enumerate(read_producers(entry.payload), header.base_offset):
                self.producers.record(*producer, 1, offset, log_time_ms, keeps_senders, keeps_idle)
        if envelope.forward_incarnation:  # another node forwarded this publish, and may retry it
            forward_id = envelope.forward_incarnation, envelope.forward_request
            self.forward_dedup.record(forward_id, header.base_offset, log_time_ms, keeps_senders)
        offset_count = header.last_offset_delta + 1  # more than its records, if a mirror's batch has gaps
        self.time_index.add(header.base_offset, offset_count, len(batch), log_time_ms, header.max_timestamp_ms)
        self.next_offset += offset_count
        if self.mirror.next_gaps is not None:  # a mirror announced this batch, and the offsets that it lacks
            self.compaction.add_gaps(self.mirror.next_gaps)
            self.mirror = replace(self.mirror, copied_end=self.next_offset, next_gaps=None)
        if header.is_transactional or envelope.flags & HAS_ATTRIBUTES:
            attributes = _with_offsets(header.base_offset, read_attributes(entry.payload))
            self._apply_attributes(log_time_ms, header, attributes, len(batch) // offset_count)
        if stamp is not None:
            self.stream.add(stamp, header.base_offset)
            if stamp.trims:  # they may have discarded records that a subscription has not settled
                self.discards.collect(self.shared, replicated=True)
        return header.base_offset, log_time_ms

    def _apply_attributes(
        self, log_time_ms: int, header: BatchHeader, attributes: list[RecordAttributes], record_bytes: int
    ) -> None:
        """Deduplicate a new batch's records, and pass their attributes to the subscriptions."""
        for attrs in attributes:
            if attrs.job:
                self._job_tracker().add(attrs.first, attrs.last, record_bytes * (attrs.last - attrs.first + 1))
        if header.is_transactional:
            self.transactions.store(header, attributes)
            for attrs in attributes:
                if attrs.job:  # it may be a copy, but the leader has refused the other options
                    self._job_tracker().apply_options(attrs.first, decode_job_options(attrs.job), log_time_ms)
        else:
            for attrs in attributes:
                self._add_records(log_time_ms, attrs)
        self._after_command(log_time_ms)

    def _add_records(self, log_time_ms: int, attrs: RecordAttributes) -> None:
        is_duplicate = False
        if attrs.dedup:
            is_duplicate = self.dedup.is_duplicate(
                attrs.dedup, attrs.first, log_time_ms, attrs.dedup_until_ms, attrs.message_id
            )
        if not self.is_queue:  # a topic's records have no attribute but their id
            if is_duplicate:
                self.compaction.remove_duplicate(attrs.first)
        elif is_duplicate:  # it stays in the log, but is never delivered
            self.shared[QUEUE_SUBSCRIPTION].skip(attrs.first, attrs.last)
        elif attrs.job and attrs.job != ORDINARY_JOB:
            self._add_job(log_time_ms, attrs)
        else:
            self.shared[QUEUE_SUBSCRIPTION].add_records(log_time_ms, attrs)

    def _add_job(self, log_time_ms: int, attrs: RecordAttributes) -> None:
        """Add one job that has options of its own."""
        jobs = self._job_tracker()
        shared = self.shared[QUEUE_SUBSCRIPTION]
        options = decode_job_options(attrs.job)
        holder = jobs.holder_of(options.unique)
        if holder is None:
            jobs.apply_options(attrs.first, options, log_time_ms)
            shared.add_records(log_time_ms, attrs)
        else:
            collect_endings(jobs, shared, log_time_ms)
            shared.skip(attrs.first, attrs.last)
            collect_endings(jobs, shared, log_time_ms, pointers={attrs.first: holder})

    def _apply_outcomes(self, count: int, size_bytes: int, log_time_ms: int) -> None:
        """Keep the records with jobs' results and errors, and hide them from consumers."""
        first = self.next_offset
        self._job_tracker().add_outcomes(first, count, size_bytes, log_time_ms)
        # They count with the mean size, so that they do not change the estimate of the backlog's size.
        self.time_index.add(first, count, count * self.mean_record_bytes(), log_time_ms, max_timestamp_ms=-1)
        self.next_offset += count
        self.shared[QUEUE_SUBSCRIPTION].window.extend_over(first, self.next_offset - 1)
        self._trim_settled()

    def _job_tracker(self) -> JobTracker:
        if self.jobs is None:
            self.jobs = JobTracker()
            self.shared[QUEUE_SUBSCRIPTION].endings = []
        return self.jobs

    def _count_trimmed_records(self) -> None:
        """Make each subscription's count of discards by retention include all its `trimmed_records`.

        Snapshots of 0.4.0 and older can lack the latest discards of an XADD's trim, but never lack them in
        `trimmed_records`. An import and an entry in the older format can leave the count behind too. They also
        call this, so that a reload after them changes nothing.
        """
        for name, subscription in self.topic_subscriptions.items():
            self.discards.raise_to(name, RETENTION, subscription.trimmed_records)

    def _check_counts(self) -> None:
        """Stop this replica before it serves from a state that a bug has corrupted."""
        if self.start_offset > self.next_offset or self.outbox.records < 0:
            raise AssertionError("the number of retained records or of pending dead letters is negative")
        for name, shared in self.shared.items():
            if min(shared.window.counts) < 0:
                raise AssertionError(f"subscription {name!r} has a negative count: {shared.window.counts}")

    def _after_command(self, log_time_ms: int) -> None:
        """Move a command's new dead letters to their outboxes, and advance a queue's start offset."""
        for name, shared in self.shared.items():
            if shared.endings:
                collect_endings(self.jobs, shared, log_time_ms)
            if shared.new_dead_letters:
                self.collect_dead_letters(name, log_time_ms)
        self._trim_settled()

    def collect_dead_letters(self, subscription: str, log_time_ms: int, error: str = "") -> None:
        """Move a subscription's new dead letters to its outbox, with the `error` text of their reject."""
        shared = self.shared[subscription]
        subscribed = self.topic_subscriptions.get(subscription)
        outbox = subscribed.outbox if subscribed is not None else self.outbox
        outbox.add(shared.new_dead_letters, log_time_ms, error)
        shared.new_dead_letters = []

    def trim(self, offset: int) -> None:
        """Remove a topic's records below `offset`, stopping at the first pending dead letter."""
        offset = min(offset, self.next_offset)
        for subscribed in self.topic_subscriptions.values():
            # `first_offset` returns its argument if the outbox is empty.
            offset = min(offset, subscribed.outbox.first_offset(offset))
        if offset > self.start_offset:
            self.start_offset = offset
            self.time_index.trim(offset)
            for name, shared in self.shared.items():
                if name in self.topic_subscriptions:
                    self.topic_subscriptions[name].trim(offset)  # also trims `shared`
                else:
                    shared.trim(offset)
            self.transactions.trim(offset)
            self.compaction.trim(offset)
            if self.tier.spans:
                self.tier = self.tier.trimmed(offset)

    def _trim_settled(self) -> None:
        """Move a queue's start offset to its first unsettled record."""
        if self.is_queue:
            floor = self.shared[QUEUE_SUBSCRIPTION].window.floor
            if floor > self.start_offset:
                self.start_offset = floor
                self.time_index.trim(floor)


def _with_offsets(base_offset: int, attributes: Iterable[RecordAttributes]) -> list[RecordAttributes]:
    """Convert attribute ranges from indexes within a batch to log offsets."""
    return [
        RecordAttributes(base_offset + attrs.first, base_offset + attrs.last, *attrs[2:])  # faster than `_replace`
        for attrs in attributes
    ]


def _subscription_rows(shared: list[tuple[str, Steps[list[Any]]]]) -> Steps[list[Any]]:
    """Run each subscription's encoder, and return [[name, snapshot], ...]."""
    rows = []
    for name, steps in shared:
        snapshot = yield from steps
        rows.append([name, snapshot])
    return rows


def _snapshot(fields: list[Any], parts: dict[str, Any]) -> Steps[list[Any]]:
    """Run any incremental encoders in `fields` and `parts`, and return the snapshot's contents."""
    fields = yield from gather_steps(fields)
    values = yield from gather_steps(parts.values())
    parts = {name: part for name, part in zip(parts, values, strict=True) if part}
    if not parts:  # write the previous version
        return [SNAPSHOT_VERSION - 1, *fields]
    return [SNAPSHOT_VERSION, *fields, parts]
