"""What a partition writes into its group's log: batches in an envelope, and commands.

    batch entry    version u8 | flags u8 | stamp_ms i64 | origin incarnation u64 | origin request u64 |
                   with flag SPECIALS: length u32, CBOR [[first, last, deliver at, ...], ...] | RecordBatch
    command entry  CBOR [version, stamp_ms, [[command, ...], ...]]

The batch lies in its entry byte for byte as it goes out to a Kafka consumer; its base offset and leader epoch are
patched by the leader, which its checksum leaves out (Kafka protocol guide, "Record Batch").
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import IntEnum
from struct import Struct
from typing import Any, NamedTuple

import cbor2

from cluster.model.features import ACCOUNTING_FEATURE, DEPTH_FEATURE, FEATURES, FIRST_FEATURE, SPECIALS_FEATURE
from node.delivery.attributes import Special
from replication.machine.interface import NewerVersion
from replication.runtime.environment import Buffer

KIND_BATCH = 1
KIND_COMMANDS = 2

VERSION = 1
"""Of command entries, and of batch entries without specials."""
VERSION_DISCARDS = 2
"""Of command entries from ACCOUNTING_FEATURE on: the same layout, but replicas count what they discard."""
VERSION_SPECIALS = 2
"""Of batch entries with specials. One of a higher version was written by a newer node: it cannot be applied."""

SPECIALS = 0x01
"""Flag of a batch entry: what some of its records ask for (node/delivery/attributes.py) stands before the batch."""

LEASE_POSITIONS = 65_536
"""Commands that one entry may hold; a lease id is the entry's index times this plus the command's position."""

_ENVELOPE = Struct(">BBqQQ")
ENVELOPE_BYTES = _ENVELOPE.size
_LENGTH = Struct(">I")


class Command(IntEnum):
    """The first item of each command; the rest are its arguments, in this order. Numbers are never used again."""

    LEASE = 1
    """subscription, consumer, lease_ms, [[first, last], ...]; the lease id is the entry's index and position"""
    ACK = 2
    """subscription, [[lease_id, first, last], ...]"""
    RETURN = 3
    """subscription, [[lease_id, first, last], ...], delay_ms"""
    EXTEND = 4
    """subscription, [[lease_id, first, last], ...], lease_ms"""
    CONSUMER_GONE = 5
    """consumer: every lease it holds, in every subscription, comes back"""
    DUE = 6
    """nothing: leases past their deadline and delays that are over come back"""
    SUBSCRIBE = 7
    """subscription, offset: a shared subscription that begins there"""
    TRIM = 8
    """offset: the records before it are gone (retention)"""
    DROP = 9
    """subscription, records, before, [records, bytes]: of the oldest below that offset that nobody holds so many
    are gone that the queue has no more than the last item says (None: any number). Without it, which came with
    DEPTH_FEATURE, as many as the second one says, and perhaps later ones, if they ask for something"""
    NODE_RESTARTED = 10
    """node, incarnation: leases of consumers of that node's earlier incarnations come back"""
    DEAD_LETTER = 11
    """As DROP, but they go to the outbox for dead letters"""
    DEAD_LETTERED = 12
    """subscription, first, last: these offsets, the first of the outbox, are in the dead-letter queue"""
    CONFIGURE = 13
    """subscription, [max_deliveries, dead_letters, expired_dead_letters]: its rules from now on"""
    REJECT = 14
    """subscription, [[lease_id, first, last], ...]: given up by who holds them"""
    DROP_UNDECODABLE = 90
    """subscription, [[lease_id, first, last], ...]: as ACK, but the records are counted as discarded"""
    COMPACT = 55
    """ranges (node/state/compaction.py, packed): these records were replaced by newer ones of their keys, and are gone"""
    COMPACTED = 56
    """until, tombstones, before_ms: no key comes twice before that offset, but for so many tombstones there is
    nothing more to take; nobody asks for what was compacted before that time"""
    DIRECT = 30
    """queue, version: dead letters go there from now on; "": nowhere, and of those that wait some are gone, as
    many as take little time. So says the catalogue of that version, and what CONFIGURE says beside it"""
    ATTEND = 31
    """consumer, whether it is to be the only one: it uses the queue (node/state/queue_usage.py)"""
    UNUSED = 32
    """served_ms, limit_ms: counts for how long nobody has used the queue; from the limit on it is over"""
    TOUCH = 33
    """nothing: the queue is used now"""
    SHARE = 35
    """subscription, its id, offset, its rules, has it a filter: a shared subscription of a topic begins there"""
    UNSHARE = 36
    """subscription, its id: it is gone, unless there is a later one of that name"""
    SEEK = 37
    """subscription, its id, offset: it begins anew there"""
    SIFT = 38
    """subscription, its id, first, behind, [[first, last], ...]: of those records these do not match its filter"""
    LETTERED = 39
    """subscription, its id, first, last: as DEAD_LETTERED, of a topic"""
    PURGE = 20
    """subscription, first, before, leased: records of these offsets are done, leased ones if it says so; as many
    as take little time"""
    CLAIM = 21
    """subscription, consumer, lease_ms, [[first, last], ...] or none for any, idle_ms, records, counts: it has
    what others have held for so long; the lease id as for LEASE"""
    REDRIVE = 22
    """subscription, [token, target, origin, namespace, limit, together]: a redrive begins (node/state/redrive.py)"""
    REDRIVE_STEP = 23
    """subscription, number, at, until, [[target, [[first, last], ...]], ...], [[why, records], ...]: the redrive
    has looked at these offsets; what nobody holds of the ranges is on its way, others stay"""
    REDRIVEN = 24
    """subscription, number, target, first, last: these offsets, the first of that outbox, have arrived"""
    REDRIVE_STOP = 25
    """subscription: it takes no more, and what was taken and not sent stays"""
    REDRIVE_BACK = 26
    """subscription, number, target: that partition is deleted, and what was on its way there stays"""

    BEGIN_TRANSACTION = 45
    """producer id, epoch, until_ms: a transaction that may come until then (node/state/transactions.py)"""
    TAKE_IN_TRANSACTION = 46
    """producer id, epoch, subscription, [[lease_id, first, last], ...]: acknowledged if it is committed"""
    END_TRANSACTION = 47
    """producer id, epoch, committed, until_ms, pieces: a step, as below"""

    MAKE_DURABLE = 60
    """subscription, consumer, lease_ms, [[first, last], ...], its id, since when: a lease that only the leader
    knew (node/dispatch/soft_leases.py)"""
    ACK_SOFT = 61
    """subscription, [[lease_id, first, last], ...]: as ACK, of leases that only the leader knows"""

    DUE_STEP = 65
    """runs: as DUE, for about so many runs of records at the most; whether there may be more. Likewise:"""
    CONSUMER_GONE_STEP = 66
    """consumer, runs"""
    NODE_RESTARTED_STEP = 67
    """node, incarnation, runs. From ACCOUNTING_FEATURE on, all three have a `Loss` before `runs`"""
    RELEASE = 68
    """subscription, [[lease_id, first, last], ...]: as RETURN, and the delivery is not counted"""

    LETTERS_DROPPED = 70
    """subscription, first, last: these offsets, the first of the outbox, go nowhere, as they would go round"""
    TRIM_LETTERS = 71
    """offset, lost: as TRIM, and dead letters before `lost` wait no longer"""
    REDRIVE_PASSED = 72
    """subscription, number: the next partition has what this one has not used of the limit"""
    HEED = 73
    """version: no leader serves by the settings of an older catalogue (node/partition/settings_barrier.py)"""


COMMANDS_SINCE: dict[int, int] = {
    Command.REJECT: SPECIALS_FEATURE,
    Command.RELEASE: ACCOUNTING_FEATURE,
    Command.BEGIN_TRANSACTION: DEPTH_FEATURE,
    Command.TAKE_IN_TRANSACTION: DEPTH_FEATURE,
    Command.END_TRANSACTION: DEPTH_FEATURE,
    Command.DROP_UNDECODABLE: ACCOUNTING_FEATURE,
    Command.COMPACT: DEPTH_FEATURE,
    Command.COMPACTED: DEPTH_FEATURE,
    Command.DIRECT: DEPTH_FEATURE,
    Command.ATTEND: DEPTH_FEATURE,
    Command.UNUSED: DEPTH_FEATURE,
    Command.TOUCH: DEPTH_FEATURE,
    **dict.fromkeys(range(Command.SHARE, Command.LETTERED + 1), DEPTH_FEATURE),
    Command.PURGE: DEPTH_FEATURE,
    Command.CLAIM: DEPTH_FEATURE,
    Command.REDRIVE: DEPTH_FEATURE,
    Command.REDRIVE_STEP: DEPTH_FEATURE,
    Command.REDRIVEN: DEPTH_FEATURE,
    Command.REDRIVE_STOP: DEPTH_FEATURE,
    Command.REDRIVE_BACK: DEPTH_FEATURE,
    Command.MAKE_DURABLE: DEPTH_FEATURE,
    Command.ACK_SOFT: DEPTH_FEATURE,
    Command.LETTERS_DROPPED: DEPTH_FEATURE,
    Command.TRIM_LETTERS: DEPTH_FEATURE,
    Command.REDRIVE_PASSED: DEPTH_FEATURE,
    Command.HEED: DEPTH_FEATURE,
    **dict.fromkeys(range(Command.DUE_STEP, Command.NODE_RESTARTED_STEP + 1), DEPTH_FEATURE),
}
"""What all nodes must know before a command that came later is used (cluster/model/features.py)."""


class Envelope(NamedTuple):
    """What the leader writes beside a batch."""

    version: int
    flags: int
    stamp_ms: int
    origin_incarnation: int
    origin_request: int


def encode_batch(
    stamp_ms: int, origin: tuple[int, int], batch_parts: Sequence[Buffer], specials: Sequence[Special] = ()
) -> bytes:
    """The payload of a batch entry. This is the one copy of a batch on its way through the node."""
    if not specials:
        return b"".join((_ENVELOPE.pack(VERSION, 0, stamp_ms, *origin), *batch_parts))
    told = cbor2.dumps([list(special) for special in specials])
    head = _ENVELOPE.pack(VERSION_SPECIALS, SPECIALS, stamp_ms, *origin)
    return b"".join((head, _LENGTH.pack(len(told)), told, *batch_parts))


def read_envelope(payload: Buffer) -> Envelope:
    """The envelope of a batch entry. Raises ValueError for one that a newer version wrote."""
    envelope = Envelope(*_ENVELOPE.unpack_from(payload))
    if envelope.version > VERSION_SPECIALS:
        raise NewerVersion(
            f"a batch entry of version {envelope.version}; this node knows up to {VERSION_SPECIALS}"
        )
    return envelope


def batch_of(payload: Buffer) -> memoryview:
    """The batch inside a batch entry, not copied."""
    view = memoryview(payload)
    if view[1] & SPECIALS:
        return view[ENVELOPE_BYTES + _LENGTH.size + _LENGTH.unpack_from(view, ENVELOPE_BYTES)[0] :]
    return view[ENVELOPE_BYTES:]


def specials_in(payload: Buffer) -> list[Special]:
    """What records of a batch entry ask for, by their places in the batch."""
    view = memoryview(payload)
    if not view[1] & SPECIALS:
        return []
    behind = ENVELOPE_BYTES + _LENGTH.size
    (length,) = _LENGTH.unpack_from(view, ENVELOPE_BYTES)
    return [Special(*each) for each in cbor2.loads(view[behind : behind + length])]


def encode_commands(stamp_ms: int, commands: Sequence[Sequence[Any]], features: int = FEATURES) -> bytes:
    """The payload of a command entry. `features`: what may be written; who takes a command has looked."""
    is_known = all(COMMANDS_SINCE.get(command[0], FIRST_FEATURE) <= features for command in commands)
    assert is_known, "replicas on older nodes would stop there"
    return cbor2.dumps([VERSION_DISCARDS if features >= ACCOUNTING_FEATURE else VERSION, stamp_ms, commands])


def counts_discards(payload: Buffer) -> bool:
    """Whether a command entry adds to the replicated discard counters."""
    return payload[1] >= VERSION_DISCARDS  # CBOR: one byte for the array, then the version as one byte


def decode_commands(payload: Buffer) -> tuple[int, list[list[Any]]]:
    """(stamp_ms, commands) of a command entry. Raises ValueError for one that a newer version wrote."""
    version, stamp_ms, commands = cbor2.loads(bytes(payload))
    if version > VERSION_DISCARDS:
        raise NewerVersion(f"a command entry of version {version}; this node knows up to {VERSION_DISCARDS}")
    return stamp_ms, commands
