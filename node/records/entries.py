"""Encoding of a partition's Raft log entries: record batches and commands.

    batch entry    version u8 | flags u8 | log time i64 | forward incarnation u64 | forward request u64 |
                   with HAS_ATTRIBUTES: length u32, CBOR [[first, last, deliver at, ...], ...] |
                   with HAS_STAMP: length u32, CBOR Stamp | RecordBatch
    command entry  CBOR [version, log time, [[command, ...], ...]]

The batch is stored exactly as a Kafka consumer receives it. The leader patches its base offset and leader epoch,
which the checksum does not cover (Kafka protocol guide, "Record Batch").
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from enum import IntEnum
from struct import Struct
from typing import Any

import cbor2

from cluster.model.features import (
    ACCOUNTING_FEATURE,
    ATTRIBUTES_FEATURE,
    EXTENDED_OPERATIONS_FEATURE,
    FEATURES,
    FIRST_FEATURE,
    PARITY_FEATURE,
)
from node.delivery.attributes import RecordAttributes
from replication.machine.interface import NewerVersion
from replication.runtime.environment import Buffer

KIND_BATCH = 1
KIND_COMMANDS = 2

VERSION = 1
"""The version of batch entries without attributes, and of command entries before ACCOUNTING_FEATURE."""
VERSION_DISCARDS = 2
"""The version of command entries from ACCOUNTING_FEATURE on: the same layout, but replicas count discards."""
VERSION_ATTRIBUTES = 2
"""The version of batch entries with attributes. Higher versions come from newer nodes and cannot be applied."""

HAS_ATTRIBUTES = 0x01
"""Batch entry flag: record attributes (node/delivery/attributes.py) precede the batch."""

HAS_STAMP = 0x02
"""Batch entry flag, only in topics: stream IDs (node/records/stream_ids.py) precede the batch."""

KEEPS_SENDERS = 0x04
"""Batch entry flag from PARITY_FEATURE on: see `ForwardDedupTable.record`."""

LEASE_POSITIONS = 65_536
"""Maximum commands per entry. A lease id is the entry's index times this value, plus the command's position."""

_ENVELOPE = Struct(">BBqQQ")
ENVELOPE_BYTES = _ENVELOPE.size
_LENGTH = Struct(">I")


class Command(IntEnum):
    """The tag of a partition command, which is a list of [tag, *arguments]. Never reuse a number.

    Below, `ranges` is [[first, last], ...] and `items` is [[lease id, first, last], ...].
    """

    LEASE = 1
    """(subscription, consumer, lease_ms, ranges, whole_groups): lease records. The log position determines the
    lease id. The last field is optional, needs ACCOUNTING_FEATURE, and allows several records of a message group.
    """
    ACK = 2
    """(subscription, items): acknowledge leased records."""
    RETURN = 3
    """(subscription, items, delay_ms): requeue leased records."""
    EXTEND = 4
    """(subscription, items, lease_ms): set a new lease deadline."""
    CONSUMER_GONE = 5
    """(consumer): requeue the consumer's records in every subscription."""
    DUE = 6
    """(): process lease timeouts, ended delays and expired TTLs."""
    SUBSCRIBE = 7
    """(subscription, offset): create a shared subscription without a catalogue id."""
    TRIM = 8
    """(offset): remove the records below the offset, for retention."""
    DROP = 9
    """(subscription, records, before, [max records, max bytes]): drop the oldest unleased records below `before`
    until the queue is within the limits, where None means unlimited.

    Entries from before EXTENDED_OPERATIONS_FEATURE have no limits. They drop `records` records, which may include
    records with attributes past `before`.
    """
    NODE_RESTARTED = 10
    """(node, incarnation): requeue records leased through the node's earlier incarnations."""
    DEAD_LETTER = 11
    """Like DROP, but put the records into the dead-letter outbox."""
    EVICT = 15
    """(subscription, ranges, dead letters): drop or dead-letter the ready records in the ranges, in this order."""
    DEAD_LETTERED = 12
    """(subscription, first, last): confirm that the head of the outbox reached the dead-letter queue."""
    COUNT_DISCARDS = 270
    """(incarnation, total): count the messages that a run of a node has dropped because the queue was full."""
    CONFIGURE = 13
    """(subscription, [max_deliveries, dead_letters, expired_dead_letters]): set the dead-letter rules."""
    REJECT = 14
    """(subscription, items, error): dead-letter or discard records that their consumer rejected. The error text is
    optional, and needs ACCOUNTING_FEATURE.
    """
    DROP_UNDECODABLE = 90
    """(subscription, items): like ACK, but count the records as discarded."""
    COMPACT = 55
    """(packed ranges, lift limit): remove records superseded by newer ones with the same key. The last field is
    optional, needs PARITY_FEATURE, and lifts the partition's limit on gaps.
    """
    COMPACTED = 56
    """(until, tombstones, before_ms): finish a compaction pass that left unique keys and `tombstones` tombstones
    below `until`. Passes older than `before_ms` may be forgotten.
    """
    SET_DEAD_LETTER_TARGET = 30
    """(queue, catalogue version[, requeue]): set the dead-letter queue. An empty name discards a chunk of the
    outbox, but with `requeue` (feature level 6) returns the records that reached `max_deliveries` to the queue.
    The version also covers an accompanying CONFIGURE.
    """
    ATTACH = 31
    """(consumer, exclusive): register a consumer of the queue (node/state/queue_usage.py)."""
    UNUSED = 32
    """(served_ms, limit_ms): add to the queue's idle time, and expire the queue at the limit."""
    TOUCH = 33
    """(): reset the queue's idle time."""
    CREATE_SUBSCRIPTION = 35
    """(subscription, id, offset, rules, has_filter): create a topic's shared subscription."""
    DELETE_SUBSCRIPTION = 36
    """(subscription, id): delete the subscription, unless a newer one has its name."""
    SEEK = 37
    """(subscription, id, offset): restart the subscription at the offset."""
    FILTER = 38
    """(subscription, id, first, end, ranges): mark [first, end) as filtered, and drop the non-matching ranges."""
    TOPIC_DEAD_LETTERED = 39
    """(subscription, id, first, last, epoch): like DEAD_LETTERED, for a topic's subscription. The batch's producer
    epoch is optional, and needs ACCOUNTING_FEATURE.
    """
    PURGE = 20
    """(subscription, first, before, leased, reason): drop a chunk of [first, before), including leases if
    `leased`. The discard reason is optional, and needs ACCOUNTING_FEATURE.
    """
    CLAIM = 21
    """(subscription, consumer, lease_ms, ranges, idle_ms, limit, count_delivery): take over idle leases. Empty
    ranges match any record.
    """
    REDRIVE = 22
    """(subscription, [token, target, origin, namespace, limit, shared limit, ...]): start a redrive (RedriveSpec).
    The further fields are optional, and need ACCOUNTING_FEATURE.
    """
    REDRIVE_STEP = 23
    """(subscription, number, at, until, [[target, ranges], ...], [[reason, records], ...]): advance the scan from
    `at` to `until`, put the unleased records of the ranges into outboxes, and count the skipped records.
    """
    REDRIVEN = 24
    """(subscription, number, target, first, last): confirm that redriven records reached the target queue."""
    REDRIVE_STOP = 25
    """(subscription): stop the redrive and unlock its unsent records."""
    REDRIVE_BACK = 26
    """(subscription, number, target): unlock the records bound for a deleted target partition."""

    BEGIN_TRANSACTION = 45
    """(producer id, epoch, until_ms, has_parity): open a transaction, unless `until_ms` has passed. The last field
    is optional, needs PARITY_FEATURE, and selects the higher limits.
    """
    ACK_IN_TRANSACTION = 46
    """(producer id, epoch, subscription, items): acknowledge records if the transaction commits."""
    END_TRANSACTION = 47
    """(producer id, epoch, committed, until_ms, budget): apply one step of a commit or abort."""

    MAKE_DURABLE = 60
    """(subscription, consumer, lease_ms, ranges, lease id, leased_ms): replicate a leader-only soft lease."""
    ACK_SOFT = 61
    """(subscription, items): acknowledge records delivered under soft leases."""

    DUE_STEP = 65
    """(loss, runs): like DUE, limited to about `runs` offset ranges. Returns whether more may remain."""
    CONSUMER_GONE_STEP = 66
    """(consumer, loss, runs): like CONSUMER_GONE, limited to about `runs` offset ranges."""
    NODE_RESTARTED_STEP = 67
    """(node, incarnation, loss, runs): one bounded step of NODE_RESTARTED.

    Before ACCOUNTING_FEATURE, this command and the previous two have no `loss` argument.
    """
    RELEASE = 68
    """(subscription, items): requeue leased records without counting the delivery."""

    DROP_DEAD_LETTER_CYCLE = 70
    """(subscription, first, last): discard the head of the outbox to break a dead-letter cycle."""
    TRIM_DEAD_LETTERS = 71
    """(offset, lost): like TRIM, after dropping the pending dead letters below `lost`."""
    ROUTE_DEAD_LETTERS = 130
    """([exchange, routing key, default key], [[first, last, target groups, is cycle], ...], deleted groups): fix
    the targets of the head of the outbox (node/state/routed_dead_letters.py). Records with none are discarded.
    """
    DEAD_LETTERS_ROUTED = 131
    """(target group, batch number, queue, [sequence, records]): confirm that a target stored a routed batch. An
    empty queue name says that the target was deleted instead. The last field is optional, needs PARITY_FEATURE,
    and confirms only the first records.
    """
    REDRIVE_PASSED = 72
    """(subscription, number): confirm that the next partition received the redrive's unused limit."""
    SETTINGS_BARRIER = 73
    """(catalogue version): forbid leaders to serve with older settings (node/partition/settings_barrier.py)."""

    REDELIVER = 100
    """(subscription id, dead-letter queue's Raft group, [redrive number, sequence], offsets): make a topic's
    subscription deliver finished records again. Returns the refusals as [[index in offsets, reason], ...].
    """
    REDELIVERED = 101
    """(subscription, number, target, first, last, refusals): like REDRIVEN, but the refused records stay."""
    CONFIGURE_SUBSCRIPTION = 102
    """(subscription, id, rules, dead-letter queue, catalogue version): like CONFIGURE and SET_DEAD_LETTER_TARGET,
    for a topic's subscription. Settings older than the current ones are ignored.
    """
    EXPIRE_IF_EMPTY = 120
    """(): mark the queue for deletion unless a record waits for delivery. Returns whether it is marked."""
    SET_VISIBILITY = 271
    """(subscription, items, hidden_ms): like EXTEND, or RETURN for 0, but also after the leases have ended."""
    FORGET_DEDUP_IDS = 272
    """(): forget a queue's deduplication ids."""
    REWIND_TIME = 273
    """(to_ms): move the log time back, with the times that were stored since (cluster/model/time_shift.py)."""
    UNDO_REWIND = 274
    """(): move the log time and the stored times forward by the size of the last REWIND_TIME."""
    ACK_DELIVERED = 190
    """(subscription, items): like ACK, for records that were delivered under any lease, even one that ended."""

    STREAM_DELETE = 215
    """([[offset, ID], ...]): delete stream entries. Returns how many still existed."""
    STREAM_TRIM = 216
    """(Trim, offset of its minimum ID or None): remove the oldest stream entries. Returns their number."""
    STREAM_SET_ID = 217
    """(next offset, last ID, entries added or None, highest deleted ID or 0): set a stream's counters."""
    STREAM_GROUP = 225
    """(request id, operation, group, arguments): change a group (node/state/handlers/stream_groups.py)."""

    STREAM_DELETE_REFERENCES = 240
    """(request id, References, group or None, [[ID, offset or None], ...]): delete, with regard to groups."""
    STREAM_TRIM_REFERENCES = 241
    """(Trim, TrimPosition, end offset, lowest group cursor): one step of a trim with regard to groups."""
    STREAM_CONFIGURE = 242
    """(seconds or None, tokens per producer or None): set how long idempotent appends are remembered."""

    IMPORT_BEGIN = 260
    """(export id, snapshot size): begin an import. Batches up to IMPORT_FINISH keep their exported offsets."""
    IMPORT_CHUNK = 261
    """(bytes): add to the exported snapshot."""
    IMPORT_FINISH = 262
    """(): activate the exported snapshot (node/state/handlers/imports.py)."""


COMMANDS_SINCE: dict[int, int] = {
    **dict.fromkeys(range(Command.IMPORT_BEGIN, Command.IMPORT_FINISH + 1), ACCOUNTING_FEATURE),
    **dict.fromkeys(range(Command.STREAM_DELETE_REFERENCES, Command.STREAM_CONFIGURE + 1), ACCOUNTING_FEATURE),
    **dict.fromkeys(range(Command.STREAM_DELETE, Command.STREAM_SET_ID + 1), ACCOUNTING_FEATURE),
    Command.EXPIRE_IF_EMPTY: ACCOUNTING_FEATURE,
    Command.STREAM_GROUP: ACCOUNTING_FEATURE,
    Command.EVICT: PARITY_FEATURE,
    Command.REJECT: ATTRIBUTES_FEATURE,
    Command.ACK_DELIVERED: ACCOUNTING_FEATURE,
    Command.RELEASE: ACCOUNTING_FEATURE,
    Command.BEGIN_TRANSACTION: EXTENDED_OPERATIONS_FEATURE,
    Command.ACK_IN_TRANSACTION: EXTENDED_OPERATIONS_FEATURE,
    Command.END_TRANSACTION: EXTENDED_OPERATIONS_FEATURE,
    Command.DROP_UNDECODABLE: ACCOUNTING_FEATURE,
    Command.REDELIVER: ACCOUNTING_FEATURE,
    Command.CONFIGURE_SUBSCRIPTION: ACCOUNTING_FEATURE,
    Command.REDELIVERED: ACCOUNTING_FEATURE,
    Command.COMPACT: EXTENDED_OPERATIONS_FEATURE,
    Command.COMPACTED: EXTENDED_OPERATIONS_FEATURE,
    Command.SET_DEAD_LETTER_TARGET: EXTENDED_OPERATIONS_FEATURE,
    Command.ATTACH: EXTENDED_OPERATIONS_FEATURE,
    Command.UNUSED: EXTENDED_OPERATIONS_FEATURE,
    Command.TOUCH: EXTENDED_OPERATIONS_FEATURE,
    **dict.fromkeys(
        range(Command.CREATE_SUBSCRIPTION, Command.TOPIC_DEAD_LETTERED + 1), EXTENDED_OPERATIONS_FEATURE
    ),
    Command.PURGE: EXTENDED_OPERATIONS_FEATURE,
    Command.CLAIM: EXTENDED_OPERATIONS_FEATURE,
    Command.REDRIVE: EXTENDED_OPERATIONS_FEATURE,
    Command.REDRIVE_STEP: EXTENDED_OPERATIONS_FEATURE,
    Command.REDRIVEN: EXTENDED_OPERATIONS_FEATURE,
    Command.REDRIVE_STOP: EXTENDED_OPERATIONS_FEATURE,
    Command.REDRIVE_BACK: EXTENDED_OPERATIONS_FEATURE,
    Command.MAKE_DURABLE: EXTENDED_OPERATIONS_FEATURE,
    Command.ACK_SOFT: EXTENDED_OPERATIONS_FEATURE,
    Command.DROP_DEAD_LETTER_CYCLE: EXTENDED_OPERATIONS_FEATURE,
    Command.ROUTE_DEAD_LETTERS: ACCOUNTING_FEATURE,
    Command.DEAD_LETTERS_ROUTED: ACCOUNTING_FEATURE,
    Command.TRIM_DEAD_LETTERS: EXTENDED_OPERATIONS_FEATURE,
    Command.REDRIVE_PASSED: EXTENDED_OPERATIONS_FEATURE,
    **dict.fromkeys(range(Command.COUNT_DISCARDS, Command.UNDO_REWIND + 1), PARITY_FEATURE),
    Command.SETTINGS_BARRIER: EXTENDED_OPERATIONS_FEATURE,
    **dict.fromkeys(range(Command.DUE_STEP, Command.NODE_RESTARTED_STEP + 1), EXTENDED_OPERATIONS_FEATURE),
}
"""The feature level that the cluster needs before each command may be written (cluster/model/features.py)."""


@dataclass(slots=True)
class Envelope:
    """The header that the leader writes before a batch in its log entry."""

    version: int
    flags: int
    log_time_ms: int
    forward_incarnation: int
    forward_request: int


def encode_batch(
    log_time_ms: int,
    forward_id: tuple[int, int],
    batch_parts: Sequence[Buffer],
    attributes: Sequence[RecordAttributes] = (),
    stamp: bytes = b"",
    flags: int = 0,
) -> bytes:
    """Build the payload of a batch entry. This is the only place where the publish path copies a batch."""
    if stamp:
        head = _ENVELOPE.pack(VERSION_ATTRIBUTES, flags | HAS_STAMP, log_time_ms, *forward_id)
        return b"".join((head, _LENGTH.pack(len(stamp)), stamp, *batch_parts))
    if not attributes:
        return b"".join((_ENVELOPE.pack(VERSION, flags, log_time_ms, *forward_id), *batch_parts))
    encoded = cbor2.dumps([list(_without_unset_fields(attrs)) for attrs in attributes])
    head = _ENVELOPE.pack(VERSION_ATTRIBUTES, flags | HAS_ATTRIBUTES, log_time_ms, *forward_id)
    return b"".join((head, _LENGTH.pack(len(encoded)), encoded, *batch_parts))


def _without_unset_fields(attrs: RecordAttributes) -> Sequence[Any]:
    """Omit the last fields, which older nodes do not know, if they are not set."""
    return attrs if attrs.size_bytes else attrs[:-1] if attrs.message_id else attrs[:-2]


def read_envelope(payload: Buffer) -> Envelope:
    """Decode the envelope of a batch entry. Raises NewerVersion for an unknown version."""
    envelope = Envelope(*_ENVELOPE.unpack_from(payload))
    if envelope.version > VERSION_ATTRIBUTES:
        raise NewerVersion(
            f"batch entry has version {envelope.version}, but this node reads up to {VERSION_ATTRIBUTES}; "
            "upgrade this node"
        )
    return envelope


def batch_of(payload: Buffer) -> memoryview:
    """Return a zero-copy view of the batch in a batch entry."""
    view = memoryview(payload)
    if view[1] & (HAS_ATTRIBUTES | HAS_STAMP):
        return view[ENVELOPE_BYTES + _LENGTH.size + _LENGTH.unpack_from(view, ENVELOPE_BYTES)[0] :]
    return view[ENVELOPE_BYTES:]


def read_attributes(payload: Buffer) -> list[RecordAttributes]:
    """Decode a batch entry's record attributes, whose ranges are indexes within the batch."""
    view = memoryview(payload)
    if not view[1] & HAS_ATTRIBUTES:
        return []
    start = ENVELOPE_BYTES + _LENGTH.size
    (length,) = _LENGTH.unpack_from(view, ENVELOPE_BYTES)
    return [RecordAttributes(*each) for each in cbor2.loads(view[start : start + length])]


def read_stamp(payload: Buffer) -> bytes:
    """Return a batch entry's encoded stream IDs, or nothing if they are implicit."""
    if not payload[1] & HAS_STAMP:
        return b""
    start = ENVELOPE_BYTES + _LENGTH.size
    return bytes(payload[start : start + _LENGTH.unpack_from(payload, ENVELOPE_BYTES)[0]])


def encode_commands(log_time_ms: int, commands: Sequence[Sequence[Any]], features: int = FEATURES) -> bytes:
    """Build the payload of a command entry. The caller must check that feature level `features` allows them."""
    is_known = features >= FEATURES or all(
        COMMANDS_SINCE.get(command[0], FIRST_FEATURE) <= features for command in commands
    )
    assert is_known, "a command needs a higher feature level and would stop replicas on older nodes"
    return cbor2.dumps([VERSION_DISCARDS if features >= ACCOUNTING_FEATURE else VERSION, log_time_ms, commands])


def counts_discards(payload: Buffer) -> bool:
    """Return whether a command entry adds to the replicated discard counters."""
    return payload[1] >= VERSION_DISCARDS  # CBOR: one byte for the array, then the version as one byte


def decode_commands(payload: Buffer) -> tuple[int, list[list[Any]]]:
    """Decode a command entry into (log time, commands). Raises NewerVersion for an unknown version."""
    version, log_time_ms, commands = cbor2.loads(bytes(payload))
    if version > VERSION_DISCARDS:
        raise NewerVersion(
            f"command entry has version {version}, but this node reads up to {VERSION_DISCARDS}; upgrade this node"
        )
    return log_time_ms, commands
