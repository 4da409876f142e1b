"""Saves the definitions, committed offsets and Redis strings for a cut. docs/reference/backup-format.md has the
encodings.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import chain

from msgspec import Raw, msgpack
from msgspec.structs import astuple

from cluster.catalogue.backup import encoded_entries
from cluster.catalogue.machine import Catalogue
from cluster.transactions.commands import SettleOffsets
from node.coordinator.group_coordinator import CoordinatorState
from node.coordinator.kafka.group_offsets import stored_offsets
from node.coordinator.offsets import OffsetStore
from node.coordinator.pending_offsets import StagedOffsets
from node.partition.backup.saved_state import Committed, SavedState
from node.redis_strings.replica import StringReplica
from plait.backup_protocol.entries import StringEntry, encode_entry
from replication.machine.interface import Steps


def save_definitions(catalogue: Catalogue) -> SavedState:
    keys = catalogue.keys  # it has strings until the first write at feature level 7 moves them
    strings = [StringEntry(name, value, keys.deadlines.get(name)) for name, value in keys.strings.items()]
    entries = chain(encoded_entries(catalogue, with_loading=False), map(encode_entry, strings))

    def steps() -> Steps[tuple[bytes, int]]:
        encoded = bytearray()
        for entry in entries:
            encoded += entry
            yield
        return bytes(encoded), 0

    return SavedState(steps())


def save_offsets(state: CoordinatorState, committed: Committed) -> SavedState:
    """Include the offsets that the `committed` transactions have staged."""
    positions, pending = state.positions.snapshot(), state.transactions.staged.snapshot()

    def steps() -> Steps[tuple[bytes, int]]:
        store = yield from OffsetStore.from_snapshot((yield from positions))
        snapshot = yield from pending
        staged = yield from StagedOffsets.from_snapshot(snapshot, store)
        for producer_id, serial, _ in snapshot[1]:
            if (producer_id, serial) in committed:
                staged.settle(SettleOffsets(producer_id, serial, True, 0, staged.log_time_ms, True))
        rows, count = [], 0
        for name in store.names():
            for topic_id in store.topic_ids(name):
                offsets = [astuple(each)[1:] for each in stored_offsets(store, name, [topic_id], pending=True)]
                rows.append((name, topic_id, offsets, not store.expires(name), store.is_kafka_group(name)))
                count += len(offsets)
                yield
        return msgpack.encode(rows), count

    return SavedState(steps())


def save_strings(replica: StringReplica, key_of: Callable[[str], str]) -> SavedState:
    index = replica.state.index.copy()

    def steps() -> Steps[tuple[bytes, int]]:
        buckets, count = [], 0
        for _, values in index.scan(0):
            rows = [(key_of(name), each.offset or each.data, each.deadline_ms) for name, each in values.items()]
            buckets.append(Raw(msgpack.encode(rows)))
            count += len(rows)
            yield
        return msgpack.encode(buckets), count

    return SavedState(steps(), replica.log, replica.live_entries(), replica.state.next_offset)
