"""The steps that the logs of queues and of topics share: batches, leases, transactions, time and imports."""

from __future__ import annotations

from collections.abc import Generator, Iterator
from inspect import Parameter, signature

import cbor2

from cluster.model.features import LEVEL_11
from cluster.transactions.serials import epoch_of, serial_of
from node.delivery.record_state import LEASED, READY, Blame
from node.partition.entry_levels import entry_level
from node.records import entries
from node.state.commands import imports, lease_expiry, leases, placement, queues, time_shift, transactions
from node.state.commands.declaration import DECLARATIONS
from node.state.commands.redis import stream_groups
from node.state.dedup import KNOWN_DUPLICATE
from node.state.forward_dedup import incarnation_of
from node.state.machine import PartitionState
from plait.wire.batch.builder import BatchBuilder
from plait.wire.batch.header import assigned, transactional
from replication.machine.interface import Proposal
from tests.snapshots.logs.generator import LogGenerator, step

CONNECTIONS = ("1.1.1", "1.1.2", "1.2.1", "2.1.1")
CONSUMERS = (*CONNECTIONS, "pull.a", "pull.counted:a", "node.2.1.a", "sqs.a", "sqs.b", "share.a")
"""Each kind of lease owner."""
EXPORTED_ENTRIES = 60


def declared() -> set[str]:
    """Name each command with all its optional arguments, and each operation on a stream's groups."""
    labels = {f"stream group {operation.name}" for operation in stream_groups.Operation}
    for number, declaration in DECLARATIONS.items():
        parameters = signature(declaration.handler).parameters.values()
        arguments = sum(2 if each.kind is Parameter.VAR_POSITIONAL else 1 for each in parameters) - 3
        labels.add(_label([number, *[None] * arguments]))
    return labels


def _label(command: list) -> str:
    number, *arguments = command
    return f"{DECLARATIONS[number].handler.__name__} ({number}) with {len(arguments)} arguments"


class PartitionLog(LogGenerator):
    """A step returns a command or a batch, or yields several."""

    may_import = True

    def level_of(self, proposal: Proposal) -> int:
        return 0 if self.state.imported.is_active and not proposal.payload else entry_level(proposal)

    def proposals(self, result) -> Iterator[Proposal]:
        for item in result if isinstance(result, Generator) else [result]:
            if isinstance(item, Proposal):
                self.label = "batch"
                yield item
            elif item:
                self.label = _label(item)
                if item[0] == stream_groups.apply.number and len(item) < 7:
                    self.label = f"stream group {stream_groups.Operation(item[2]).name}"
                version = entries.VERSION_DISCARDS if self.level >= 6 else entries.VERSION
                yield Proposal(entries.KIND_COMMANDS, 0, 0, cbor2.dumps([version, self.now_ms, [item]]))

    # Choices

    def subscription(self) -> str:
        return self.one_of(sorted(self.state.shared))

    def request(self) -> list[int]:
        """Return a node's next request id, or sometimes an earlier one."""
        self.requests += 1
        number = self.requests if self.chance(0.9) else max(1, self.requests - self.number(1, 5))
        return [incarnation_of(1 + number % 2, 1 + number // 40), number]

    def span(self, first: int, end: int, most: int = 6) -> list[int]:
        """Return a short inclusive range from `first` to below `end`."""
        low = self.number(first, end - 1)
        return [low, self.number(low, min(end, low + most) - 1)]

    def stored_span(self) -> list[int]:
        return self.span(self.state.start_offset, self.state.next_offset)

    def leasable_ranges(self, name: str) -> list[list[int]]:
        window = self.state.shared[name].window
        end = min(self.state.next_offset, window.filtered_until)
        starts = [first for first, _, record in window.runs() if record.kind == READY]
        first = self.pick(window.end, window.floor, self.one_of([*starts, window.end]))
        self.require(first < end)
        return [[first, self.number(first, min(end, first + 10) - 1)]]

    def leased(self) -> tuple[str, list[list[int]]]:
        """Return a subscription, and items that name parts of its leases."""
        name = self.subscription()
        runs = [run for run in self.state.shared[name].window.runs() if run[2].kind == LEASED]
        chosen = [self.one_of(runs) for _ in range(self.number(1, 2))]
        return name, [[record.lease_id, *self.span(first, last + 1, 3)] for first, last, record in chosen]

    def loss_and_budget(self) -> list[object]:
        blame = self.one_of(Blame)
        seen = self.pick([], [], [self.number(0, 400) * entries.LEASE_POSITIONS, self.number(0, 50)])
        budget = self.pick(1, 2, 100)
        return [budget] if self.chance(0.2) else [[int(blame), *seen], budget]

    def batch(
        self, count: int, *, attributes=(), stamp=b"", producers=b"", in_transaction=False, **producer
    ) -> Proposal:
        builder = BatchBuilder(**producer)
        for _ in range(count):
            builder.append(b"x" * self.number(0, 20), timestamp_ms=self.now_ms - self.number(0, 50))
        offset = self.state.next_offset
        flags = self.pick(0, entries.KEEPS_SENDERS, entries.KEEPS_SENDERS | entries.KEEPS_PRODUCERS)
        if any(not self.state.is_queue or (attrs.dedup and not attrs.dedup_until_ms) for attrs in attributes):
            flags |= entries.DEDUPLICATES_ANYWHERE
        forward_id = self.request() if self.chance(0.3) else (0, 0)
        batch = transactional(builder.build()) if in_transaction else builder.build()
        parts = assigned(batch, offset, 0)
        payload = entries.encode_batch(self.now_ms, forward_id, parts, attributes, stamp, flags, producers)
        return Proposal(entries.KIND_BATCH, offset, count, payload)

    def attributes(self, count: int) -> list[object]:
        return []

    # Publishes

    @step(12)
    def publish(self):
        count = self.number(1, 8)
        producer = {}
        if self.chance(0.3):
            producer = {"producer_id": self.number(1, 12), "producer_epoch": self.number(0, 1), "base_sequence": 0}
        return self.batch(count, attributes=self.attributes(count), **producer)

    @step()
    def publish_merged(self):
        producers = [entries.PRODUCER.pack(self.number(1, 12), 0, self.number(0, 9)) for _ in range(2)]
        return self.batch(2, producers=b"".join(producers))

    @step(2)
    def place(self):
        dedup_ids = [f"id-{self.number(1, 12)}" for _ in range(self.number(1, 3))]
        partitions = self.number(2, 4)
        return self.pick(
            placement.claim_dedup_ids(dedup_ids, self.number(0, 1), partitions, self.pick(50, 5_000), False),
            placement.find_dedup_ids(dedup_ids),
            placement.hold_for_resize(partitions, self.pick(100, 60_000)),
            placement.release_resize_hold(self.state.resize_hold.partitions),
        )

    def dedup_until_ms(self) -> int:
        is_known_duplicate = self.level >= LEVEL_11 and self.chance(0.1)
        return KNOWN_DUPLICATE if is_known_duplicate else self.now_ms + self.pick(50, 5_000)

    # Leases

    @step(12)
    def lease(self):
        name = self.subscription()
        options = self.pick([], [self.chance(), self.chance()])
        lease_ms = self.pick(50, 1_000, 30_000, 1 << 40)
        owners = (*CONSUMERS, "1.1.3.i") if self.level >= LEVEL_11 else CONSUMERS
        return leases.lease(name, self.one_of(owners), lease_ms, self.leasable_ranges(name), *options)

    @step(2)
    def claim(self):
        ranges = self.pick([], [self.stored_span()])
        options = [self.pick(0, 100), self.number(1, 5), self.chance()]
        return leases.claim_idle(self.subscription(), self.one_of(CONSUMERS), 1_000, ranges, *options)

    @step(14)
    def settle(self):
        name, items = self.leased()
        return self.pick(
            leases.ack(name, items),
            leases.ack(name, items),
            leases.return_(name, items, self.pick(0, 100, 3_000)),
            leases.nack(name, items),
            leases.release(name, items),
            leases.release(name, items, 100) if self.level >= LEVEL_11 else leases.release(name, items),
            leases.extend(name, items, self.pick(0, 500)),
            leases.drop_undecodable(name, items),
            leases.reject(name, items),
            leases.reject(name, items, "failed " * self.number(1, 30)),
        )

    @step(2)
    def adopt(self):
        self.require(self.level >= LEVEL_11)
        return leases.adopt(*self.leased(), self.one_of(CONNECTIONS))

    @step(2)
    def mark_alone(self):
        self.require(self.level >= LEVEL_11)
        return leases.mark_alone(*self.leased(), self.chance(0.8))

    @step(2)
    def settle_late(self):
        name, items = self.leased()
        late = [[lease_id, *self.stored_span()] for lease_id, _, _ in items]
        items = self.pick(items, late)
        return self.pick(leases.ack_delivered(name, items), leases.set_visibility(name, items, self.pick(0, 700)))

    @step(5)
    def pass_deadlines(self):
        return self.pick(lease_expiry.due(), lease_expiry.due_step(*self.loss_and_budget()))

    @step(4)
    def lose_consumer(self):
        consumer = self.one_of(self.state.shared[self.subscription()].consumers())
        node = self.number(1, 2)
        return self.pick(
            lease_expiry.consumer_gone(consumer),
            lease_expiry.consumer_gone_step(consumer, *self.loss_and_budget()),
            lease_expiry.consumer_gone_step(consumer, *self.loss_and_budget()),
            lease_expiry.node_restarted(node, 2),
            lease_expiry.node_restarted_step(node, 2, *self.loss_and_budget()),
        )

    # Transactions

    @step(3)
    def begin_transaction(self):
        producer = self.number(100, 103)
        self.requests += 1
        serial = serial_of(self.requests, self.pick(0, 1))
        arguments = producer, serial, self.now_ms + self.pick(-1, 9_000)
        return self.pick(
            transactions.begin(*arguments),
            transactions.begin(*arguments, True),
            transactions.begin_checked(*arguments),
        )

    @step(4)
    def publish_in_transaction(self):
        producer, transaction = self.one_of(sorted(self.state.transactions.open.items()))
        count = self.number(1, 4)
        fields = {"producer_id": producer, "producer_epoch": epoch_of(transaction.serial), "base_sequence": 0}
        return self.batch(count, attributes=self.attributes(count), in_transaction=True, **fields)

    @step(3)
    def ack_in_transaction(self):
        producer, transaction = self.one_of(sorted(self.state.transactions.open.items()))
        return transactions.ack(producer, epoch_of(transaction.serial), *self.leased())

    @step(4)
    def end_transaction(self):
        producer, transaction = self.one_of(sorted(self.state.transactions.open.items()))
        budget = self.pick([], [1], [100])
        return transactions.end(producer, transaction.serial, self.chance(0.6), transaction.until_ms, *budget)

    # Time, settings and imports

    @step()
    def correct_time(self):
        rewound = self.state.rewound
        if rewound is not None and self.chance():
            yield time_shift.undo_rewind()
        else:
            yield time_shift.rewind(self.now_ms - self.pick(10, 1_000, 100_000))
        self.now_ms = self.state.log_time_ms

    @step()
    def require_settings(self):
        return queues.settings_barrier(self.number(1, 1_000))

    @step()
    def restore_backup(self):
        self.require(self.may_import and self.chance(0.2))
        # A leader imports only into an empty partition, which has none of the following.
        self.require(not self.state.transactions.open and not self.state.outbox)
        self.require(not any(each.trimmed_records for each in self.state.topic_subscriptions.values()))
        return self._import(*self._export())

    def _export(self) -> tuple[bytes, int]:
        """Return the snapshot of another cluster's partition, and the end of its log."""
        source = PartitionState(self.state.is_queue)
        log = type(self)(source, self.number(0, 1 << 30), self.level)
        log.may_import = False
        for entry in log.entries(EXPORTED_ENTRIES):
            source.apply(entry)
        return source.snapshot(), source.next_offset

    def _import(self, snapshot: bytes, end: int):
        is_standby = self.chance()
        yield imports.begin(f"export-{self.number(1, 9)}", 0 if is_standby else len(snapshot))
        if self.chance():
            yield imports.set_origin(["archive", self.number(1, 9), self.now_ms, ""])
        if end:
            yield Proposal(entries.KIND_BATCH, 0, end, b"")  # an import notes only the offsets of its batches
        if is_standby:
            yield imports.revise(len(snapshot), [self.span(0, end)] if end else [])
        half = len(snapshot) // 2
        yield imports.add_chunk(snapshot[:half])
        yield imports.add_chunk(snapshot[half:])
        yield imports.finish()
        self.now_ms = max(self.now_ms, self.state.log_time_ms)
