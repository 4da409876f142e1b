"""Saves the definitions, committed offsets and Redis strings for a backup (plait/tools/backup/README.md).

Each function captures the state immediately. Its `steps` generator encodes the captured state later, and yields
often so that the event loop is not blocked. It returns the bytes, and the number of offsets or strings in them (0
for the definitions).
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import chain

from msgspec import Raw, msgpack

from cluster.catalogue.backup import encoded_entries
from cluster.catalogue.machine import Catalogue
from cluster.transactions.commands import SettleOffsets
from node.coordinator.group_coordinator import CoordinatorState
from node.coordinator.kafka.group_offsets import stored_offsets
from node.coordinator.offsets import OffsetStore
from node.coordinator.pending_offsets import StagedOffsets
from node.partition.backup.saved_state import Committed, SavedState
from node.redis_strings.replica import StringReplica
from plait.wire.backup.entries import StringEntry, encode_entry
from replication.machine.interface import Steps


def save_definitions(catalogue: Catalogue) -> SavedState:
    keys = catalogue.keys  # Redis strings from older releases stay here until they move to their own Raft group
    strings = [StringEntry(name, value, keys.deadlines.get(name)) for name, value in keys.strings.items()]
    # `with_loading=False` leaves out the topics that are still being restored, whose data is incomplete.
    entries = chain(encoded_entries(catalogue, with_loading=False), map(encode_entry, strings))

    def steps() -> Steps[tuple[bytes, int]]:
        encoded = bytearray()
        for entry in entries:
            encoded += entry
            yield
        return bytes(encoded), 0

    return SavedState(steps())


def save_offsets(state: CoordinatorState, committed: Committed) -> SavedState:
    """Save a coordinator's offsets, including those staged by the `committed` transactions.

    A transaction *stages* offsets, which take effect when it commits. `committed` has the transactions whose
    commit is decided, as (producer id, serial). A *serial* numbers one producer's transactions.
    """
    positions_steps = state.positions.snapshot()
    staged_steps = state.transactions.staged.snapshot()

    def steps() -> Steps[tuple[bytes, int]]:
        # Commit the transactions in a private copy of the state.
        positions_snapshot = yield from positions_steps
        store = yield from OffsetStore.from_snapshot(positions_snapshot)
        staged_snapshot = yield from staged_steps
        staged = yield from StagedOffsets.from_snapshot(staged_snapshot, store)
        _log_time_ms, open_transactions, _fences = staged_snapshot
        for producer_id, serial, _commits in open_transactions:
            if (producer_id, serial) in committed:
                commit = SettleOffsets(
                    producer_id,
                    serial,
                    committed=True,
                    until_ms=0,  # the copy gets no late requests, so it need not remember the transaction
                    log_time_ms=staged.log_time_ms,
                    supersedes=True,  # as in Kafka, the offset that was sent last wins
                )
                staged.settle(commit)
        rows = []
        count = 0
        for name in store.names():
            for topic_id in store.topic_ids(name):
                # Until the offset at which a group starts in a partition has been looked up, the store has a
                # negative placeholder for it. `pending=True` saves those placeholders too.
                stored = stored_offsets(store, name, [topic_id], pending=True)
                offsets = [(row.partition, row.offset, row.leader_epoch, row.metadata) for row in stored]
                is_native = not store.expires(name)  # only the offsets of pure Kafka groups expire
                rows.append((name, topic_id, offsets, is_native, store.is_kafka_group(name)))
                count += len(offsets)
                yield
        return msgpack.encode(rows), count

    return SavedState(steps())


def save_strings(replica: StringReplica, key_of: Callable[[str], str]) -> SavedState:
    index = replica.state.index.copy()

    def steps() -> Steps[tuple[bytes, int]]:
        buckets = []
        count = 0
        for _, values in index.scan(first=0):  # one hash bucket at a time
            # A large value stays in the log, and is saved as its offset there. A small one has the offset 0, and
            # is saved as its data.
            rows = [
                (key_of(name), value.offset or value.data, value.deadline_ms) for name, value in values.items()
            ]
            buckets.append(Raw(msgpack.encode(rows)))
            count += len(rows)
            yield
        return msgpack.encode(buckets), count

    return SavedState(steps(), replica.log, replica.live_entries(), replica.state.next_offset)
