"""Make replayed states agree with each other. They may have stopped at different times, or have lost entries.

Rule: a record is discarded only if it is unreadable, or if no survivor knows that its transaction committed.

`state.shared` has the delivery state of a queue, or of each shared subscription of a topic.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence

from msgspec.structs import replace

from cluster.catalogue.machine import Catalogue
from cluster.transactions.commands import CompleteTransaction, EndTransaction, FinishTransaction, SettleOffsets
from cluster.transactions.table import COMMITTED, COMMITTING
from node.coordinator.group_coordinator import CoordinatorState
from node.coordinator.kafka.group_offsets import NO_EPOCH
from node.coordinator.offsets import CommitOffsets, ForgetTopic, encode_command
from node.delivery import one_record
from node.delivery.discard_counts import DAMAGED
from node.delivery.purge import purge
from node.delivery.record_state import LEASED, returned
from node.delivery.subscription import SharedSubscription
from node.recovery.replay import ReplayedPartition
from node.state.dead_letter_outbox import Outbox
from node.state.forward_dedup import ForwardDedupTable
from node.state.jobs.endings import collect_endings
from node.state.machine import PartitionState
from node.state.producers import ProducerTable
from node.state.redrive import Redrive
from node.structures.ranges import Range, count, normalize, subtract
from replication.machine.interface import run_steps

ABORT_REASON = "the cluster was recovered"


def end_transactions(
    partitions: Collection[ReplayedPartition], coordinators: Collection[CoordinatorState]
) -> None:
    """Commit the transactions that any replica knows to be committed, and abort the others.

    An open one cannot continue, because some of its records or its coordinator may be lost.
    """
    committed = set(_committed(partitions, coordinators))
    for partition in partitions:
        _end_in_partition(partition, committed)
    for coordinator in coordinators:
        _settle_staged_offsets(coordinator, committed)
        _end_in_coordinator(coordinator, committed)


def _end_in_partition(partition: ReplayedPartition, committed: set[tuple[int, int]]) -> None:
    state = partition.state
    for producer_id, transaction in list(state.transactions.open.items()):
        serial = transaction.serial
        commits = (producer_id, serial) in committed
        assert commits or not transaction.committed, "recovery must not abort a committed transaction"
        is_undecided = transaction.committed is None
        if is_undecided and not commits:
            partition.aborted_records += transaction.published
        state.transactions.end(state.log_time_ms, producer_id, serial, commits, transaction.until_ms)
    # The state machine does this after every command: move any new dead letters to their outboxes.
    for name, shared in state.shared.items():
        collect_endings(state.jobs, shared, state.log_time_ms)
        if shared.new_dead_letters:
            state.collect_dead_letters(name, state.log_time_ms)


def _settle_staged_offsets(coordinator: CoordinatorState, committed: set[tuple[int, int]]) -> None:
    staged = coordinator.transactions.staged
    _log_time_ms, open_transactions, _fences = run_steps(staged.snapshot())
    for producer_id, serial, _ in open_transactions:
        commits = (producer_id, serial) in committed
        staged.settle(SettleOffsets(producer_id, serial, commits, until_ms=0, log_time_ms=staged.log_time_ms))


def _end_in_coordinator(coordinator: CoordinatorState, committed: set[tuple[int, int]]) -> None:
    table = coordinator.transactions.table
    for name in list(table.active):
        active = table.get(name)
        if active is not None and not active.is_decided:
            producer_id = active.producer_id
            commits = (producer_id, active.serial) in committed
            is_kafka = active.number > 0  # only a Kafka producer's transactions are numbered
            if commits and is_kafka:
                # EndTransaction can only abort a Kafka transaction. A commit needs the command of Kafka's EndTxn,
                # which takes the producer's bare epoch and not the serial.
                table.apply(CompleteTransaction(name, producer_id, active.epoch, commits, log_time_ms=0))
            else:
                table.apply(EndTransaction(name, producer_id, active.serial, commits, ABORT_REASON, log_time_ms=0))
        decided = table.get(name)
        if decided is not None:
            table.apply(FinishTransaction(name, decided.producer_id, decided.serial, log_time_ms=0))


def _committed(
    partitions: Collection[ReplayedPartition], coordinators: Collection[CoordinatorState]
) -> Iterator[tuple[int, int]]:
    """Yield the (producer id, serial) of each transaction that is known to be committed.

    Both fields named `epoch` that are read here hold a whole serial.
    """
    for partition in partitions:
        for producer_id, unfinished in partition.state.transactions.open.items():
            if unfinished.committed:
                yield producer_id, unfinished.serial
    for coordinator in coordinators:
        table = coordinator.transactions.table
        for name in table.names():
            transaction = table.get(name)
            if transaction is None:
                continue
            yield from (
                (outcome.producer_id, outcome.epoch) for outcome in transaction.outcomes if outcome.committed
            )
            if transaction.state in (COMMITTING, COMMITTED):
                yield transaction.producer_id, transaction.serial


def forget_senders(state: PartitionState) -> None:
    """Clear the deduplication tables. A sender that lost entries reuses its sequence numbers for new messages."""
    state.producers = ProducerTable()
    state.forward_dedup = ForwardDedupTable()
    state.stream_marks.requests.clear()
    for subscription in state.topic_subscriptions.values():
        subscription.redriven.clear()


def align_mirror(state: PartitionState, inbound_epoch: int | None) -> None:
    """Make a partition's mirror lock agree with the catalogue, the cluster's metadata.

    While `plait mirror` copies another broker's topic into a partition, the partition is locked against publishes.
    `inbound_epoch` identifies that mirror. It is None if the catalogue knows of none. The lock must then go,
    because `plait mirror finish` could never lift it.
    """
    mirror = replace(state.mirror, next_gaps=None)  # stop expecting the next batch to be the mirror's
    if inbound_epoch is None:
        state.mirror = replace(mirror, is_locked=False)
        return
    # The surviving log may lack the entry with which this mirror locked the partition. Restore the lock, unless a
    # client has published after the records that were copied.
    has_no_client_records = state.next_offset == mirror.copied_end
    lost_lock_entry = mirror.epoch < inbound_epoch and has_no_client_records
    if mirror.is_locked or lost_lock_entry:
        state.mirror = replace(mirror, epoch=inbound_epoch, is_locked=True, is_finished=False)
    else:  # the mirror has finished, and the catalogue has lost the entry that says so
        state.mirror = mirror


def requeue_leases(state: PartitionState) -> None:
    """Requeue leased records, without counting toward `max_deliveries`.

    The new cluster refuses acks for the old leases. Until those timed out, they would block their message groups.
    """
    for shared in state.shared.values():
        window = shared.window
        for first, last, record in list(window.states):
            if record.kind == LEASED:
                # `excused` is the number of deliveries that do not count toward the limit.
                excused = record._replace(excused=record.excused + 1)
                # The offsets first..last leave the leased state, and enter the state of a returned record.
                window.leave(first, last, record)
                window.enter(first, last, returned(excused, state.log_time_ms))
        one_record.discard_cancelling(shared)
        collect_endings(state.jobs, shared, state.log_time_ms)
    state.discards.collect(state.shared, replicated=True)


def newest_catalogue_version(state: PartitionState) -> int:
    """Return the highest catalogue version that a partition refers to."""
    versions = [state.barrier_version, state.mirror.epoch, state.outbox.target.version]
    for subscription in state.topic_subscriptions.values():
        versions += [subscription.subscription_id, subscription.outbox.target.version]
    return max(versions)


def discard_unreadable(partition: ReplayedPartition) -> None:
    """Remove the records that are needed but unreadable, and count them as discarded."""
    state = partition.state
    lost = subtract(list(state.live_entries()), partition.readable)
    if not lost:
        return
    partition.lost_records = count(lost)
    for name, shared in state.shared.items():
        subscription = state.topic_subscriptions.get(name)
        outbox = subscription.outbox if subscription is not None else state.outbox
        _unlock_dead_letters(shared, outbox, lost)
        for first, last in lost:
            resume_at = first
            while resume_at <= last:  # each `purge` does a bounded amount of work
                dropped, resume_at = purge(shared, state.log_time_ms, resume_at, last + 1, leased=True)
                shared.dropped_now[DAMAGED] += dropped
        collect_endings(state.jobs, shared, state.log_time_ms)
    if state.jobs is not None:
        for first, last in lost:
            state.jobs.kept.remove(first, last)  # their ids then read as unknown
    state.redrive = Redrive()
    state.discards.collect(state.shared, replicated=True)
    if not state.is_queue:
        state.compaction.add_gaps(lost)
        state.transactions.aborted.remove(lost)


def _unlock_dead_letters(shared: SharedSubscription, outbox: Outbox, lost: Sequence[Range]) -> None:
    """Requeue the lost records that wait in the outbox, and all records that a redrive was moving.

    Both are marked as dead letters, and `purge` would skip them.
    """
    # Empty the outbox, including what was already routed to a target, and put back all that is not lost.
    pending = [routed.entry for batch in outbox.routed.unfinished() for routed in batch.ranges]
    pending += outbox.entries()
    outbox.clear()
    for entry in pending:
        kept = subtract([(entry.first, entry.last)], lost)
        outbox.add([(first, last, entry.reason) for first, last in kept], entry.log_time_ms, entry.error)
    # Requeue every record that is marked as a dead letter but is no longer in the outbox.
    for first, last in subtract([(0, shared.window.end)], normalize(outbox.ranges())):
        shared.requeue_dead_letters(first, last)


def forget_unknown_topics(coordinator: CoordinatorState, catalogue: Catalogue) -> None:
    """Remove the offsets of topics that the catalogue lacks, because new topics will get their ids."""
    for topic_id in coordinator.positions.topics():
        if catalogue.topic_by_id(topic_id) is None:
            coordinator.apply_command(0, encode_command(ForgetTopic(topic_id)))


def rewind_offsets(
    coordinator: CoordinatorState, catalogue: Catalogue, partitions: Mapping[int, ReplayedPartition]
) -> Iterator[tuple[str, str, int, int, int]]:
    """Move committed offsets back to the end of their partition, so that the group does not skip new messages.

    Yields (group, topic, partition, old offset, new offset).
    """
    store = coordinator.positions
    for name in store.names():
        for topic_id in store.topic_ids(name):
            topic = catalogue.topic_by_id(topic_id)
            if topic is None:
                continue
            for number, offset in store.positions(name, topic.topic_id):
                end = partitions[topic.groups[number]].state.next_offset if number < len(topic.groups) else 0
                if offset > end:
                    _, metadata = store.annotation(name, topic_id, number)
                    annotations = ((NO_EPOCH, metadata),) if store.is_kafka_group(name) else ()
                    positions = ((number, end),)
                    store.store(CommitOffsets(name, topic_id, positions, log_time_ms=0, annotations=annotations))
                    yield name, topic.name, number, offset, end
