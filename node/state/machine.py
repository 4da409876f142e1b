"""A partition's replicated state: what its log means, and nothing that differs between replicas.

    batch entries    next_offset, producers, origins, milestones
    command entries  the shared subscriptions' leases and acks, the log's start

Pure: every replica that applies the same entries has an equal state. The leader's soft state (who waits, what is
proposed and not committed) lives in `node/partition/actor.py` and beside it.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import chain
from typing import Any

import cbor2

from cluster.model.topic_settings import Settings, TopicSettings
from node.delivery.attributes import Special
from node.delivery.discard_counts import DiscardCounts
from node.delivery.record_state import UNDELIVERED, RecordState
from node.delivery.snapshot import restore_subscription, snapshot_subscription
from node.delivery.subscription import SharedSubscription
from node.records.entries import (
    KIND_BATCH,
    KIND_COMMANDS,
    LEASE_POSITIONS,
    SPECIALS,
    batch_of,
    counts_discards,
    decode_commands,
    read_envelope,
    specials_in,
)
from node.state.compaction import Compacted
from node.state.dead_letter_outbox import NOWHERE, Direction, Outbox
from node.state.dedup import DedupTable
from node.state.forward_dedup import OriginTable
from node.state.handlers.table import apply_command
from node.state.producers import ProducerTable
from node.state.queue_usage import Usage
from node.state.redrive import Redrive
from node.state.subscriptions import NO_FILTER, Subscribed, restored_subscriptions
from node.state.subscriptions import QUEUE_SUBSCRIPTION as QUEUE_SUBSCRIPTION
from node.state.time_index import Milestones
from node.state.transactions import Transactions
from node.structures.incremental_free import Remains
from plait.wire.batch import read_header
from replication.machine.interface import Entry, NewerVersion, Range, Steps, finished, settled

SNAPSHOT_VERSION = 4
"""2 has origins, 3 deduplication ids, 4 a map of parts by name; a snapshot of an older version is read as one
without any. Version 4 is written only when there is such a part: older nodes read the others."""


class PartitionState:
    """Apply entries to it; read what they made of it."""

    def __init__(self, is_queue: bool) -> None:
        self.is_queue = is_queue
        self.start_offset = 0  # the first offset that may still be read
        self.next_offset = 0  # the offset that the next record takes; start_offset <= next_offset
        self.log_time_ms = 0  # the highest stamp applied; never falls
        self.heeded_version = 0  # of the catalogue, which a leader must know to serve; never falls
        self.producers = ProducerTable()
        self.origins = OriginTable()
        self.milestones = Milestones()
        self.outbox = Outbox()
        self.dedup = DedupTable()
        self.redrive = Redrive()
        self.usage = Usage()
        self.discards = DiscardCounts({})
        self.compacted = Compacted()
        self.shared: dict[str, SharedSubscription] = {}
        self.subscribed: dict[str, Subscribed] = {}
        """What more there is of a topic's shared subscriptions."""
        self.resubscribed = False
        """There is another subscription under some name, or none any more; whoever acts on it says False."""
        if is_queue:
            self.shared[QUEUE_SUBSCRIPTION] = SharedSubscription(0)
        self.transactions = Transactions(self.is_queue, self.shared, self.dedup)

    @property
    def readable_next(self) -> int:
        """The offset behind the last record that readers may see: all before it are decided."""
        return max(self.start_offset, self.transactions.stable(self.next_offset))

    def apply(self, entry: Entry) -> list[Any]:
        """What the entry's parts came to: for a batch [(base_offset, stamp_ms)], for commands one result each."""
        if entry.kind == KIND_BATCH:
            return [self._apply_batch(entry)]
        if entry.kind == KIND_COMMANDS:
            stamp_ms, commands = decode_commands(entry.payload)
            stamp = self._advance(stamp_ms)
            first_id = entry.index * LEASE_POSITIONS
            results = []
            for position, command in enumerate(commands):
                results.append(apply_command(self, first_id + position, stamp, command))
                self._after(stamp)
            self.discards.collect(self.shared, replicated=counts_discards(entry.payload))
            return results
        raise NewerVersion(f"an entry of kind {entry.kind}, which this version does not know")

    def live_entries(self) -> Sequence[Range]:
        """Offsets whose batches are still needed."""
        if self.start_offset >= self.next_offset:
            return []
        if self.is_queue:
            return self.shared[QUEUE_SUBSCRIPTION].live_ranges(self.next_offset)
        if not self.compacted:
            return [(self.start_offset, self.next_offset - 1)]
        held = chain.from_iterable(each.held(self.compacted.end) for each in self.subscribed.values())
        return self.compacted.live(self.start_offset, self.next_offset - 1, held)

    def backlog_records(self) -> int:
        """A queue's records that are not acknowledged or given up; a topic's that are kept."""
        if self.is_queue:
            leaving = self.outbox.records + self.redrive.waiting
            return self.shared[QUEUE_SUBSCRIPTION].backlog_records(self.next_offset) - leaving
        return self.next_offset - self.start_offset - self.compacted.gone_records

    def history(self, offset: int) -> RecordState:
        """What is known of a queue's record that waits to become a dead letter."""
        runs = self.shared[QUEUE_SUBSCRIPTION].window.runs(offset, offset)
        return runs[0][2] if runs else UNDELIVERED

    @property
    def specials(self) -> int:
        """Records that ask for something and are not done."""
        return sum(shared.window.specials_records for shared in self.shared.values())

    def backlog_bytes(self) -> int:
        """About how many bytes those have: their number times the mean size of the records that are kept."""
        return self.backlog_records() * self.mean_record_bytes()

    def surplus_records(self, records: int | None, size_bytes: int | None) -> int:
        """By how many records a queue's backlog is beyond so many records and bytes. What is published in open
        transactions does not count: nothing goes for what may be given up."""
        backlog = self.backlog_records() - self.transactions.held_records
        over = 0 if records is None else backlog - records
        over_bytes = 0 if size_bytes is None else backlog - size_bytes // max(1, self.mean_record_bytes())
        return max(0, over, over_bytes)

    def mean_record_bytes(self) -> int:
        """Bytes per record between the log's start and its end, batch headers included; 0 for an empty log."""
        records = self.next_offset - self.start_offset
        return self.milestones.live_bytes // records if records else 0

    def costs(self, subscription: str, first: int, last: int) -> int:
        """What it costs to change those records of a subscription, see there."""
        shared = self.shared.get(subscription)
        return shared.costs(first, last) + self.compacted.pieces(first, last) if shared is not None else 1

    def cut(self, subscription: str, item: Sequence[int], most: int) -> Iterable[Sequence[int]]:
        """What somebody settles, in pieces that cost about so much each."""
        shared = self.shared.get(subscription)
        lease_id, first, last = item
        return shared.cut(lease_id, first, last, most) if shared is not None else (item,)

    def retention_point(self, settings: Settings, stamp_ms: int, times: int = 1) -> int:
        """The offset before which a topic's records are too old or too many; or so many times that. What nobody
        could read yet, for a transaction that is open, stays until it is over."""
        if not isinstance(settings, TopicSettings) or settings.cleanup == "compact":
            return self.start_offset
        limits = (limit and limit * times for limit in (settings.retention_ms, settings.retention_bytes))
        return min(self.milestones.trim_point(stamp_ms, *limits), self.readable_next)

    def retention_due_ms(self, settings: Settings) -> int | None:
        """The stamp from which `retention_point` is beyond the start; None: no time alone will bring that."""
        if not isinstance(settings, TopicSettings) or settings.cleanup == "compact":
            return None
        return self.milestones.trim_due_ms(settings.retention_ms, settings.retention_bytes)

    def snapshot(self) -> bytes:
        """Canonical: equal states give equal bytes."""
        return finished(self.frozen())

    def frozen(self) -> Steps[bytes]:
        """The same in steps, as of now, whatever is applied meanwhile."""
        fields = [
            self.is_queue,
            self.start_offset,
            self.next_offset,
            self.log_time_ms,
            self.producers.snapshot(),
            self.milestones.snapshot(),
            self.outbox.snapshot(),
            _named([(name, snapshot_subscription(self.shared[name])) for name in sorted(self.shared)]),
            self.origins.snapshot(),
            self.dedup.snapshot(),
        ]
        return _snapshot(fields, self._parts())

    def _parts(self) -> dict[str, Any]:
        """What came later than version 3, by name; what is empty will be left out."""
        parts: dict[str, Any] = {
            "compacted": self.compacted.snapshot(),
            "discards": self.discards.snapshot(),
            "heeded": self.heeded_version,
            "lost_several": {
                name: sorted(each.window.lost_several)
                for name, each in sorted(self.shared.items())
                if each.window.lost_several
            },
            "redrive": self.redrive.snapshot(),
            "subscribed": {name: self.subscribed[name].snapshot() for name in sorted(self.subscribed)},
            "transactions": self.transactions.snapshot(),
            "usage": self.usage.snapshot(),
        }
        if self.outbox.direction != NOWHERE:
            parts["direction"] = list(self.outbox.direction)
        return dict(sorted(parts.items()))

    def restore(self, state: bytes) -> None:
        """Become the state of a snapshot. Raises ValueError for one that a newer version wrote."""
        self.become(finished(self.restored(state)))

    def become(self, other: PartitionState) -> list[Remains]:
        """Have the state of one that is not used any more; what is left of the former one, for `discard`."""
        remains = [each for shared in self.shared.values() for each in shared.window.remains()]
        vars(self).update(vars(other))
        return remains

    @classmethod
    def restored(cls, snapshot: bytes) -> Steps[PartitionState]:
        """What `snapshot` described. Raises as `restore` does."""
        version, *fields = cbor2.loads(snapshot)
        if version > SNAPSHOT_VERSION:
            raise NewerVersion(f"a partition snapshot of version {version}; this node knows {SNAPSHOT_VERSION}")
        is_queue, start_offset, next_offset, log_time_ms, producers, milestones, outbox, shared, *later = fields
        older: list[Any] = [OriginTable().snapshot(), [], {}]  # what those without these have
        origins, dedup, parts = later + older[len(later) :]
        state = cls(is_queue)
        state.start_offset, state.next_offset, state.log_time_ms = start_offset, next_offset, log_time_ms
        state.origins, state.dedup = OriginTable.restored(origins), (yield from DedupTable.restored(dedup))
        state.producers = yield from ProducerTable.restored(producers)
        state.outbox = Outbox.restored(outbox)
        state.outbox.direction = Direction(*parts.get("direction", NOWHERE))
        state.redrive = Redrive.restored(parts.get("redrive", []))
        state.discards = DiscardCounts(parts.get("discards", {}))
        state.heeded_version = parts.get("heeded", 0)
        state.usage = Usage.restored(parts.get("usage", ()))
        state.compacted = Compacted.restored(parts.get("compacted", ()))
        state.milestones = Milestones.restored(milestones)
        subscribed = parts.get("subscribed", {})
        for name, held in shared:
            yield
            until = subscribed[name][-1] if name in subscribed else NO_FILTER
            state.shared[name] = yield from restore_subscription(held, until)
            state.shared[name].trail.since_ms = log_time_ms
            state.shared[name].window.lost_several = set(parts.get("lost_several", {}).get(name, ()))
        state.subscribed = restored_subscriptions(subscribed, state.shared)
        state.transactions = Transactions(is_queue, state.shared, state.dedup)
        yield from state.transactions.restore(parts.get("transactions", []))
        return state

    def _advance(self, stamp_ms: int) -> int:
        """A command's time is max(last, stamp): no replica's own clock ever changes the state."""
        self.log_time_ms = max(self.log_time_ms, stamp_ms)
        for shared in self.shared.values():
            shared.trail.now_ms = self.log_time_ms
        return self.log_time_ms

    def _apply_batch(self, entry: Entry) -> tuple[int, int]:
        envelope = read_envelope(entry.payload)
        stamp = self._advance(envelope.stamp_ms)
        batch = batch_of(entry.payload)
        header = read_header(batch)
        assert header.base_offset == entry.mark == self.next_offset, "the leader assigned another offset"
        if header.producer_id >= 0:
            self.producers.record(
                header.producer_id,
                header.producer_epoch,
                header.base_sequence,
                header.count,
                header.base_offset,
                stamp,
            )
        if envelope.origin_incarnation:
            self.origins.record((envelope.origin_incarnation, envelope.origin_request), header.base_offset, stamp)
        self.milestones.note(header.base_offset, header.count, len(batch), stamp, header.max_timestamp_ms)
        self.next_offset += header.count
        if header.is_transactional:
            self.transactions.store(header, _placed(header.base_offset, specials_in(entry.payload)))
            self._follow_floor()
        elif envelope.flags & SPECIALS:
            self._place(stamp, _placed(header.base_offset, specials_in(entry.payload)))
        return header.base_offset, stamp

    def _place(self, stamp: int, specials: Iterable[Special]) -> None:
        """Records of a batch ask for something."""
        for special in specials:
            name, until_ms = special.dedup, special.dedup_until_ms
            known = self.dedup.record(name, special.first, stamp, until_ms) if name else None
            for shared in self.shared.values():
                if known is None:
                    shared.place(stamp, special)
                else:
                    shared.skip(special.first, special.last)
        self._follow_floor()

    def _after(self, stamp: int) -> None:
        """What a command has led to beside what it did."""
        for name, shared in self.shared.items():
            if shared.given_up_now:
                self._outbox_of(name).add(shared.given_up_now, stamp)
                shared.given_up_now = []
        self._follow_floor()

    def _outbox_of(self, subscription: str) -> Outbox:
        subscribed = self.subscribed.get(subscription)
        return subscribed.outbox if subscribed is not None else self.outbox

    def trim(self, offset: int) -> None:
        """A topic's records before that offset are gone, as far as no dead letters wait among them."""
        offset = min(offset, self.next_offset)
        for subscribed in self.subscribed.values():
            offset = min(offset, subscribed.outbox.first_offset(offset))  # they are still to be moved
        if offset > self.start_offset:
            self.start_offset = offset
            self.milestones.trim(offset)
            for name, shared in self.shared.items():
                (self.subscribed.get(name) or shared).trim(offset)
            self.transactions.trim(offset)
            self.compacted.trim(offset)

    def _follow_floor(self) -> None:
        """A queue's log begins where its first unacknowledged record lies."""
        if self.is_queue:
            floor = self.shared[QUEUE_SUBSCRIPTION].window.floor
            if floor > self.start_offset:
                self.start_offset = floor
                self.milestones.trim(floor)


def _placed(base_offset: int, specials: Iterable[Special]) -> list[Special]:
    """What records ask for, by their offsets instead of their places in the batch."""
    return [Special(base_offset + each.first, base_offset + each.last, *each[2:]) for each in specials]


def _named(shared: list[tuple[str, Steps[list[Any]]]]) -> Steps[list[Any]]:
    found = []
    for name, steps in shared:
        found.append([name, (yield from steps)])
    return found


def _snapshot(fields: list[Any], parts: dict[str, Any]) -> Steps[bytes]:
    """Of fields and parts, some of which come in steps."""
    fields = yield from settled(fields)
    values = yield from settled(parts.values())
    parts = {name: part for name, part in zip(parts, values, strict=True) if part}
    return cbor2.dumps([SNAPSHOT_VERSION, *fields, parts] if parts else [SNAPSHOT_VERSION - 1, *fields])
