"""The commands of an import, which turn a snapshot from another cluster into this partition's state.

Whatever names the other cluster's producers, consumers, nodes, Raft groups or catalogue versions is dropped or
replaced, because those ids mean something else here.

An import is `begin`, then the message batches, then the snapshot in chunks (`add_chunk`), and last `finish`. A
standby keeps its import open, and follows one checkpoint of its source after another.

`state.shared` has the delivery state of a queue, or of each shared subscription of a topic.

Each handler takes (state, lease id, log time, *arguments); see declaration.py.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import chain
from typing import Any, Protocol

from msgspec.structs import replace

from cluster.model.level_rules import PLAIN, Record
from cluster.model.time_shift import TimeShift
from node.delivery import key_order, one_record
from node.delivery.record_state import DEAD_LETTER_PENDING, LEASED, DeliveryRules, returned
from node.delivery.redrive_locks import unlock_from_redrive
from node.delivery.subscription import SharedSubscription
from node.state.commands.declaration import command
from node.state.commands.interface import State
from node.state.dead_letter_outbox import Outbox
from node.state.dedup import NO_HOLD, DedupTable
from node.state.forward_dedup import ForwardDedupTable
from node.state.import_progress import ImportProgress
from node.state.jobs.endings import collect_endings
from node.state.mirror import NOT_MIRRORED
from node.state.producers import ProducerTable
from node.state.redis.stream import StreamMarks
from node.state.redrive import Redrive
from node.state.subscriptions import NO_FILTER, QUEUE_SUBSCRIPTION, TopicSubscription
from node.state.transactions import Transactions
from node.structures.ranges import normalize, subtract
from plait.wire.backup.operations import Origin
from plait.wire.backup.tiers import NO_TIER, Tier
from plait.wire.tenants import BY_SQS_GROUP
from replication.machine.interface import STEP_ITEMS, Range, Steps, gather_steps, run_steps


class Importable(State, Protocol):
    """Implemented by `PartitionState`, which documents the members."""

    log_time_ms: int
    rewound: TimeShift | None
    imported: ImportProgress
    producers: ProducerTable
    forward_dedup: ForwardDedupTable
    dedup: DedupTable
    stream_marks: StreamMarks

    @classmethod
    def restored(cls, snapshot: bytes) -> Steps[Importable]: ...
    def retained_entries(self) -> Sequence[Range]: ...
    def adopt(self, other: Any) -> object: ...


class SnapshotDecoder:
    """Decodes an imported snapshot once. A background task starts early, and `finish` does whatever is left."""

    def __init__(self, work: Steps[Importable]) -> None:
        self._work = work
        self._outcome: Importable | Exception | None = None

    def steps(self) -> Steps[Importable | Exception]:
        while self._outcome is None:
            try:
                next(self._work)
            except StopIteration as end:
                self._outcome = end.value
            except Exception as error:  # the snapshot came from a client, so decoding can fail in any way
                self._outcome = error
            yield
        return self._outcome


def decoder_of(state: Importable) -> SnapshotDecoder:
    progress = state.imported
    if progress.decoder is None:
        progress.decoder = SnapshotDecoder(_decode(state.restored, b"".join(progress.chunks), progress.end))
    decoder: SnapshotDecoder = progress.decoder
    return decoder


@command(260)
def begin(state: Importable, _: int, log_time_ms: int, export_id: str, snapshot_bytes: int, /) -> None:
    """Begin an import. Batches up to `finish` keep their exported offsets."""
    state.imported = ImportProgress(export_id, snapshot_bytes, is_active=True)


@command(263)
def revise(
    state: Importable, _: int, log_time_ms: int, snapshot_bytes: int, dropped: Sequence[Sequence[int]], /
) -> None:
    """Let an open import follow a later checkpoint of its source.

    `dropped` has the offsets whose batches this cluster need not store. Either the checkpoint no longer needs
    them, or they can be read from the source's archive (see `_tier_to_keep`).
    """
    progress = state.imported
    progress.snapshot_bytes = snapshot_bytes
    progress.drop(dropped)


@command(269, arguments={"fields": Record(Origin)})
def set_origin(state: Importable, _: int, log_time_ms: int, fields: list[Any], /) -> None:
    """Record which of the source's checkpoints the import follows from here on. No `fields` means unknown."""
    state.imported.origin = Origin(*fields) if fields else None


@command(261, arguments={"chunk": PLAIN})
def add_chunk(state: Importable, _: int, log_time_ms: int, chunk: bytes, /) -> None:
    """Append the next part of the exported snapshot."""
    state.imported.chunks.append(chunk)


@command(262)
def finish(state: Importable, _: int, log_time_ms: int) -> None:
    """Replace the state with the imported one, but keep this cluster's settings, subscription ids and counters."""
    incoming = run_steps(decoder_of(state).steps())
    if isinstance(incoming, Exception):
        # The leader decoded the same snapshot before it proposed this command, so this replica is faulty.
        raise incoming
    incoming.tier = _tier_to_keep(incoming, state.imported)
    incoming.imported = state.imported.finished(incoming.next_offset)
    incoming.log_time_ms = max(incoming.log_time_ms, log_time_ms)
    incoming.rewound = None
    incoming.barrier_version = state.barrier_version
    incoming.usage = state.usage
    incoming.discards = state.discards
    incoming.outbox.target = state.outbox.target
    _match_subscriptions(incoming, state)
    for name, shared in incoming.shared.items():
        # Use the delivery rules that this cluster's settings give.
        rules = state.shared[name].rules if name in state.shared else DeliveryRules()
        # Fairness by SQS group comes from the messages and not from a setting, so it must be carried over.
        if name == QUEUE_SUBSCRIPTION and shared.rules.fair_by == BY_SQS_GROUP:
            rules = rules._replace(fair_by=rules.fair_by or BY_SQS_GROUP)
        if rules.ordered and not shared.rules.ordered:
            key_order.read_keys_again(shared.window, shared.window.floor)
        shared.set_rules(rules)
    state.adopt(incoming)


def _tier_to_keep(incoming: Importable, progress: ImportProgress) -> Tier:
    """Return the imported partition's *tier*: the old records that the source had moved to its archive.

    The partition keeps reading from that archive only if the import has left out a record that is still needed.
    """
    tier = incoming.tier
    needed_ranges = incoming.retained_entries() if tier.spans else ()
    lacks_batches = any(progress.dropped.count_within(first, last) for first, last in needed_ranges)
    if not lacks_batches:
        return NO_TIER
    # Below `restored_end`, batches have the source's leader epochs, which readers must reset.
    return replace(tier, restored_end=tier.end)


def _match_subscriptions(incoming: Importable, state: Importable) -> None:
    """Give `incoming` exactly the subscriptions that `state` has, with their ids in this cluster.

    A subscription keeps its imported progress, unless it has none or has gained or lost a filter. It then starts
    at the oldest record.
    """
    exported = incoming.topic_subscriptions
    incoming.topic_subscriptions = {}
    for name in exported:
        del incoming.shared[name]
    for name, local in state.topic_subscriptions.items():
        subscription = exported.get(name)
        has_filter = local.filtered_until != NO_FILTER
        had_filter = subscription is not None and subscription.filtered_until != NO_FILTER
        # An ordered subscription scans as one with a filter does.
        is_ordered = local.shared.rules.ordered or (subscription is not None and subscription.shared.rules.ordered)
        if subscription is None or (has_filter != had_filter and not is_ordered):
            start = incoming.start_offset
            filtered_until = start if has_filter else NO_FILTER
            subscription = TopicSubscription(local.subscription_id, SharedSubscription(start), filtered_until)
        subscription.subscription_id = local.subscription_id
        subscription.outbox.target = local.outbox.target
        incoming.topic_subscriptions[name] = subscription
        incoming.shared[name] = subscription.shared
        incoming.transactions.reset_subscription(name)


def _decode(restore: Callable[[bytes], Steps[Importable]], snapshot: bytes, batches_end: int) -> Steps[Importable]:
    """Restore an exported snapshot, and strip it of the other cluster's producers, leases and transactions."""
    state = yield from restore(snapshot)
    if state.next_offset < batches_end:
        raise ValueError(f"it ends at offset {state.next_offset}, before its batches")
    state.producers = ProducerTable()
    state.forward_dedup = ForwardDedupTable()
    state.redrive = Redrive()
    state.mirror = NOT_MIRRORED
    state.resize_hold = NO_HOLD
    state.stream_marks.requests.clear()
    state.stream_groups.forget_requests()
    for shared in state.shared.values():
        # Drop the delivery limit and all other rules except those of order, so that no requeue below
        # dead-letters a record.
        shared.rules = DeliveryRules(fair_by=shared.rules.fair_by, ordered=shared.rules.ordered)
    yield from _end_transactions(state)
    state.outbox = yield from _unsent(state.outbox)
    for subscription in state.topic_subscriptions.values():
        subscription.outbox = yield from _unsent(subscription.outbox)
        subscription.redriven = {}
    for name, shared in state.shared.items():
        outbox = state.topic_subscriptions[name].outbox if name in state.topic_subscriptions else state.outbox
        yield from _release(shared, outbox, state.log_time_ms)
        collect_endings(state.jobs, shared, state.log_time_ms)
    return state


def _end_transactions(state: Importable) -> Steps[None]:
    """Abort the open transactions, unless their commit had begun, and forget all producer fences."""
    exported = state.transactions
    for producer_id, transaction in sorted(exported.open.items()):
        # `end` does one step, and returns whether more remain. It keeps an outcome that is already decided.
        while exported.end(
            state.log_time_ms, producer_id, transaction.serial, committed=False, until_ms=0, budget=STEP_ITEMS
        ):
            yield
        yield
    state.transactions = Transactions(state.is_queue, state.shared, state.dedup, state.compaction)
    # Keep only the aborted offsets, by loading a snapshot that has nothing else.
    no_open_transactions: list[Any] = []
    no_fences: list[Any] = []
    snapshot = yield from gather_steps([no_open_transactions, exported.aborted.snapshot(), no_fences])
    yield from state.transactions.restore(snapshot)


def _unsent(exported: Outbox) -> Steps[Outbox]:
    """Return an outbox with the same dead letters, none of which is routed or sent yet."""
    outbox = Outbox()
    routed = (routed_range.entry for batch in exported.routed.unfinished() for routed_range in batch.ranges)
    for first, last, reason, log_time_ms, error in chain(routed, exported.entries()):
        outbox.add([(first, last, reason)], log_time_ms, error)
        yield
    return outbox


def _release(shared: SharedSubscription, outbox: Outbox, log_time_ms: int) -> Steps[None]:
    """Requeue leased records without counting toward `max_deliveries`, and unlock those of a redrive."""
    window = shared.window
    leased = []
    moving = []
    for number, (first, last, record) in enumerate(window.states):
        if record.kind == LEASED:
            leased.append((first, last, record))
        elif record.kind == DEAD_LETTER_PENDING:
            moving.append((first, last))
        if number % STEP_ITEMS == 0:
            yield
    for first, last, record in leased:
        window.leave(first, last, record)
        uncounted = record._replace(excused=record.excused + 1)  # `max_deliveries` ignores excused deliveries
        window.enter(first, last, returned(uncounted, log_time_ms))
        yield
    one_record.discard_cancelling(shared)
    shared.dropped_now.clear()  # the import keeps this cluster's counts
    # Records that a redrive is moving have the same state as dead letters, but are not in this outbox.
    in_redrive = subtract(normalize(moving), normalize(outbox.ranges()))
    for first, last in in_redrive:
        unlock_from_redrive(shared, first, last)
        yield
