"""Generates a topic's log, with its shared subscriptions, Redis stream, tier and mirror."""

from __future__ import annotations

from msgspec import msgpack

from cluster.model.features import LEVEL_11
from node.delivery.attributes import RecordAttributes
from node.delivery.record_state import DeliveryRules
from node.records.redis.stream_ids import Stamp, Trim, implicit_id
from node.state.commands import dead_letters, mirrors, redrive, retention, subscriptions
from node.state.commands.redis import runs, stream_groups, stream_references, streams
from node.state.commands.redis.stream_groups import Operation
from node.state.compaction import pack_ranges
from node.state.subscriptions import NO_FILTER
from plait.wire.backup.tiers import Blob, Offer, Span
from plait.wire.mirror.operations import ReturnPlan
from tests.snapshots.logs.generator import START_MS, step
from tests.snapshots.logs.partitions import PartitionLog

NAMES = ("search", "billing", "audit")
GROUPS = (b"workers", b"auditors")
READERS = (b"carol", b"alice", b"bob")


def id_at(offset: int) -> int:
    """Return the ID that stream commands use for an offset. Handlers cannot see the stored IDs."""
    return implicit_id(START_MS, offset)


class TopicLog(PartitionLog):
    def opening(self):
        return self.subscribe()

    def attributes(self, count: int) -> list[RecordAttributes]:
        if self.level < LEVEL_11 or self.chance(0.6):
            return []
        return [
            RecordAttributes(index, index, dedup=f"id-{self.number(1, 12)}", dedup_until_ms=self.dedup_until_ms())
            for index in range(count)
            if self.chance()
        ]

    def rules(self) -> list[object]:
        rules = DeliveryRules(
            max_deliveries=self.pick(0, 2),
            dead_letters=self.chance(0.7),
            isolation=self.pick("", "", "read_uncommitted"),
            max_leased=self.pick(0, 5),
            paused=self.chance(0.2),
            fair_by=self.pick("", "key"),
            interval_ns=self.pick(0, 0, 10**15),
            key_interval_ns=self.pick(0, 0, 1),
            ordered=self.level >= LEVEL_11 and self.chance(0.4),
        )
        return rules.encoded()

    def subscribed(self) -> tuple[str, object]:
        return self.one_of(sorted(self.state.topic_subscriptions.items()))

    def stable_span(self, most: int = 4) -> list[int]:
        return self.span(self.state.start_offset, self.state.last_stable_offset, most)

    def early_offset(self) -> int:
        return self.number(
            self.state.start_offset, min(self.state.last_stable_offset, self.state.start_offset + 8)
        )

    # Shared subscriptions

    @step(2)
    def subscribe(self):
        offset = self.number(0, self.state.next_offset + 1)
        name = self.pick(*NAMES)
        number = self.number(1, 9) * len(NAMES) + NAMES.index(name)  # no two names share an id
        return subscriptions.create(name, number, offset, self.rules(), self.chance(0.3))

    @step()
    def subscribe_without_id(self):
        self.require(self.chance(0.2))
        return subscriptions.subscribe("unnamed", 0)

    @step(3)
    def change_subscription(self):
        name, subscription = self.subscribed()
        number = subscription.subscription_id
        version = subscription.outbox.target.version + self.number(0, 1)
        return self.pick(
            subscriptions.configure(name, number, self.rules(), self.pick("", "first", "second"), version),
            subscriptions.configure(name, number, self.rules(), "first", version),
            subscriptions.seek(name, number, self.number(0, self.state.next_offset + 1)),
            subscriptions.delete(name, number),
        )

    @step(4)
    def apply_filter(self):
        name, subscription = self.subscribed()
        first = subscription.filtered_until
        self.require(first != NO_FILTER)
        end = self.number(first + 1, self.state.last_stable_offset)
        scanned = [first, end, [self.span(first, end)]]
        if subscription.shared.rules.ordered:
            scanned.append([[offset, offset, offset % 3] for offset in range(first, end) if offset % 5])
        return subscriptions.apply_filter(name, subscription.subscription_id, *scanned)

    @step(3)
    def move_dead_letters(self):
        name, subscription = self.subscribed()
        outbox = subscription.outbox
        self.require(outbox.has_head)
        first, last, *_ = outbox.head()
        epoch = self.pick([], [outbox.epoch], [outbox.epoch + 1])
        return self.pick(
            dead_letters.pin_target(name, outbox.target.queue or "first"),
            subscriptions.dead_lettered(name, subscription.subscription_id, first, last, *epoch),
        )

    @step()
    def redeliver(self):
        _, subscription = self.subscribed()
        offsets = [self.number(0, self.state.next_offset - 1) for _ in range(2)]
        request = [self.number(1, 3), self.number(1, 9)]
        return redrive.redeliver(subscription.subscription_id, self.number(7, 8), request, offsets, self.chance())

    # Retention, tiers and mirrors

    @step(2)
    def trim(self):
        offset = self.early_offset()
        return self.pick(retention.trim(offset), retention.trim_dead_letters(offset, offset))

    @step(2)
    def compact(self):
        first, last = self.stable_span()
        return self.pick(
            retention.compact(pack_ranges([(first, last)]), *self.pick([], [], [True])),
            retention.compacted(last + 1, self.number(0, 3), self.now_ms - self.pick(10, 100_000)),
        )

    @step()
    def move_to_archive(self):
        first = max(self.state.tier.end, self.state.start_offset)
        end = self.number(first + 1, self.state.last_stable_offset)
        span = Span(
            first, end, "cluster", Blob("pack", 0, 10, 20, b"digest"), self.now_ms, self.now_ms, 10, 5, b""
        )
        return retention.tier(msgpack.encode(Offer(self.state.tier.version, (span,))))

    @step(2)
    def mirror(self):
        mirror = self.state.mirror
        end = self.state.next_offset
        if not mirror.epoch or mirror.is_finished:
            yield mirrors.claim(mirror.epoch + 1, self.chance())
        elif self.chance(0.3):
            yield mirrors.finish(mirror.epoch)
        elif not mirror.is_locked:
            yield mirrors.plan_return(msgpack.encode(ReturnPlan(end, 0, [(end, end + 5)], end, end + 1)))
        elif self.chance():
            yield mirrors.skip_to(end + self.number(1, 3))
        else:
            yield mirrors.expect_batch([[end + 1, end + 1]])
            yield self.batch(3)

    # The Redis stream

    @step(5)
    def add_entries(self):
        count = self.number(1, 4)
        first_id = id_at(self.state.next_offset)
        stamp = Stamp(
            runs=[[first_id, count]],
            request=self.pick([], [*self.request(), 1], self.request()),
            trims=self.pick([], [], [(count, Trim(self.number(3, 30)))]),
            tokens=self.pick([], [(self.pick(*READERS), b"%d" % self.number(1, 5), first_id)]),
        )
        return self.batch(count, attributes=self.attributes(count), stamp=stamp.encode())

    @step(4)
    def change_stream(self):
        offset, _ = self.stable_span()
        trim = list(Trim(self.pick(None, self.number(5, 30)), id_at(offset), ref=self.number(0, 2)))
        end = self.state.next_offset
        group = self.pick(None, *GROUPS)
        return self.pick(
            streams.delete([[offset, id_at(offset)]]),
            streams.trim(list(Trim(None, id_at(offset), limit=3)), offset),
            streams.set_id(end - self.number(0, 1), id_at(end), self.pick(None, end + 9), self.pick(0, id_at(0))),
            streams.configure(self.pick(None, 1), self.pick(None, 2)),
            stream_references.delete(self.request(), self.number(0, 2), group, [[id_at(offset), offset]]),
            stream_references.trim(trim, [0, 0], self.early_offset(), 0),
        )

    @step(5)
    def run_commands(self):
        self.require(self.level >= LEVEL_11)
        first, last = self.stable_span()
        known = [[id_at(offset), offset] for offset in range(first, last + 1)]
        group = self.pick(*GROUPS)
        end = self.state.next_offset
        count = self.pick(0, 2)
        steps = [
            runs.ReadGroup(group, self.pick(*READERS), 2, False, None),
            runs.ChangeGroup(int(Operation.ACK), group, [[id_at(first)]]),
            *([runs.AddEntries(count, self.pick(None, Trim(self.number(3, 30))))] if count else []),
            runs.DeleteReferenced(self.number(0, 2), self.pick(None, group), [id_at(last), id_at(end)]),
            runs.TrimEntries(Trim(self.number(5, 30), ref=self.number(0, 2))),
            runs.ReadRange(0, id_at(end), 3, False),
        ]
        rows = [each.encode() for each in steps]
        program = runs.Program(self.request(), rows, known, [], id_at(end), None, [], None).encode()
        if not count:
            return runs.run(program, [])
        return self.batch(count, stamp=Stamp([[id_at(end), count]], program=program).encode())

    def on_group(self, operation: Operation, name: bytes, arguments: list[object]):
        options = self.pick([], [[3, 3, 30], self.chance(0.8)])
        return stream_groups.apply(self.request(), int(operation), name, arguments, *options)

    @step(2)
    def change_group(self):
        operation, arguments = self.pick(
            *[(Operation.CREATE, [self.pick(0, 0, None), self.pick(None, 0)])] * 3,
            (Operation.SET_ID, [0, None]),
            (Operation.DESTROY, []),
            (Operation.CREATE_CONSUMER, [self.pick(*READERS)]),
            (Operation.DELETE_CONSUMER, [self.pick(*READERS)]),
        )
        return self.on_group(operation, self.pick(*GROUPS), arguments)

    @step(8)
    def read_as_group(self):
        name, group = self.one_of(sorted(self.state.stream_groups.groups.items()))
        first, last = self.stable_span()
        pairs = [[id_at(offset), offset] for offset in range(first, last + 1)]
        reader = self.pick(*READERS)
        ids = self.some_of(group.pending.ids(), 3)
        forced = self.pick([], pairs)
        all_ids = ids + [entry_id for entry_id, _ in forced]
        idle_ms = self.pick(0, 100)
        operation, arguments = self.pick(
            *[(Operation.READ, [reader, 3, self.chance(0.2), self.pick(None, idle_ms), group.last_id, pairs])] * 2,
            (Operation.READ_HISTORY, [reader, 2, 0]),
            (Operation.ACK, [ids]),
            (Operation.CLAIM, [all_ids, reader, idle_ms, self.pick(None, 50), None, None, True, 0, forced]),
            (Operation.AUTO_CLAIM, [reader, idle_ms, 0, 2, self.chance()]),
            (Operation.NACK, [all_ids, self.pick(None, 5), self.chance(), forced]),
        )
        return self.on_group(operation, name, arguments)
