"""Transaction commands and their encoding in a coordinator partition's log.

A command is the byte TRANSACTION_COMMAND followed by the CBOR array [kind, *fields]. New versions may only append
fields or kinds. A replica must stop at an unknown kind (CommandUnknown). An `epoch` field holds a serial
(serials.py), except in the commands that come straight from a Kafka producer's requests: kinds 175 to 177 and 179.
"""

from __future__ import annotations

from dataclasses import astuple, dataclass
from typing import Any

import cbor2

from cluster.model.commands import CommandUnknown

TRANSACTION_COMMAND = 45
"""First byte, which distinguishes transaction commands from offset and group commands in the same log."""


@dataclass(frozen=True, slots=True)
class BeginTransaction:
    """Begin a transaction and fence the previous producer with this transactional id."""

    name: str
    producer_id: int
    """An unused producer id, taken if the transactional id is new or has exhausted its epochs."""
    timeout_ms: int
    log_time_ms: int
    user: str = ""
    """The user who begins it. Encoded only if set, and logins need feature level 6."""


@dataclass(frozen=True, slots=True)
class JoinTransaction:
    """Add Raft groups as participants, so that they receive the transaction's outcome."""

    name: str
    producer_id: int
    epoch: int
    groups: tuple[int, ...]
    log_time_ms: int


@dataclass(frozen=True, slots=True)
class EndTransaction:
    """Commit or abort a transaction, unless its outcome is already decided."""

    name: str
    producer_id: int
    epoch: int
    committed: bool
    reason: str
    """The human-readable reason for an abort."""
    log_time_ms: int


@dataclass(frozen=True, slots=True)
class FinishTransaction:
    """Record that all participants have applied the transaction's outcome."""

    name: str
    producer_id: int
    epoch: int
    log_time_ms: int


@dataclass(frozen=True, slots=True)
class StageOffsets:
    """Stage a stream subscription's offsets, which take effect if the transaction commits."""

    producer_id: int
    epoch: int
    until_ms: int
    """Deadline for this command, checked against the newest timestamp in the coordinator's log."""
    commit: bytes
    """The encoded offset commit, in the format used outside transactions."""
    member: str
    """The consumer group member, or empty for a standalone reader."""
    generation: int
    """The member's generation when it sent the commit."""
    log_time_ms: int


@dataclass(frozen=True, slots=True)
class SettleOffsets:
    """Apply or discard the staged offsets of a transaction that has ended."""

    producer_id: int
    epoch: int
    committed: bool
    until_ms: int
    log_time_ms: int
    supersedes: bool = False
    """Whether Kafka offsets replace those that others staged earlier. Encoded only if set; needs level 7."""


@dataclass(frozen=True, slots=True)
class InitProducer:
    """Give a Kafka producer an epoch and fence the previous producer, without beginning a transaction."""

    name: str
    producer_id: int
    """An unused producer id, as in BeginTransaction."""
    timeout_ms: int
    held_id: int
    held_epoch: int
    """The id and epoch of a producer that is recovering from an error (KIP-360), or -1 for a new producer."""
    user: str
    log_time_ms: int


@dataclass(frozen=True, slots=True)
class ExtendTransaction:
    """Add Raft groups to a Kafka producer's transaction, beginning its next one if none is ongoing."""

    name: str
    producer_id: int
    epoch: int
    groups: tuple[int, ...]
    log_time_ms: int


@dataclass(frozen=True, slots=True)
class CompleteTransaction:
    """Commit or abort a Kafka producer's latest transaction."""

    name: str
    producer_id: int
    epoch: int
    committed: bool
    log_time_ms: int


@dataclass(frozen=True, slots=True)
class OpenOffsets:
    """Open a Kafka producer's transaction on a group coordinator, so that it can stage offsets there."""

    producer_id: int
    epoch: int
    until_ms: int
    log_time_ms: int


@dataclass(frozen=True, slots=True)
class StageGroupOffsets:
    """Stage a Kafka group's offsets in the open transaction of a producer's epoch."""

    producer_id: int
    epoch: int
    member: str
    commits: tuple[bytes, ...]
    """One encoded offset commit for each topic."""
    generation: int
    instance: str
    """The id of a static member, or empty."""
    log_time_ms: int


TableCommand = (
    BeginTransaction
    | JoinTransaction
    | EndTransaction
    | FinishTransaction
    | InitProducer
    | ExtendTransaction
    | CompleteTransaction
)
"""Commands for the coordinator that owns the transactional id."""
TransactionCommand = TableCommand | StageOffsets | SettleOffsets | OpenOffsets | StageGroupOffsets

_KINDS: dict[int, tuple[type[TransactionCommand], tuple[type, ...]]] = {
    1: (BeginTransaction, (str, int, int, int)),
    2: (JoinTransaction, (str, int, int, list, int)),
    3: (EndTransaction, (str, int, int, bool, str, int)),
    4: (FinishTransaction, (str, int, int, int)),
    5: (StageOffsets, (int, int, int, bytes, str, int, int)),
    6: (SettleOffsets, (int, int, bool, int, int)),
    175: (InitProducer, (str, int, int, int, int, str, int)),
    176: (ExtendTransaction, (str, int, int, list, int)),
    177: (CompleteTransaction, (str, int, int, bool, int)),
    178: (OpenOffsets, (int, int, int, int)),
    179: (StageGroupOffsets, (int, int, str, list, int, str, int)),
}
_NUMBERS = {kind: number for number, (kind, _) in _KINDS.items()}


def encode_transaction_command(command: TransactionCommand) -> bytes:
    fields = [_NUMBERS[type(command)], *astuple(command)]
    if isinstance(command, BeginTransaction | SettleOffsets) and fields[-1] in ("", False):
        fields.pop()
    return bytes((TRANSACTION_COMMAND,)) + cbor2.dumps(fields, canonical=True)


def decode_transaction_command(payload: bytes) -> TransactionCommand:
    """Decode a log entry payload. Raises CommandUnknown."""
    try:
        number, *values = cbor2.loads(payload[1:])
        kind, types = _KINDS[number]
    except (cbor2.CBORError, ValueError, TypeError, KeyError, EOFError) as error:
        raise CommandUnknown(f"invalid transaction command: {payload!r:.100}") from error
    if kind in (BeginTransaction, SettleOffsets) and len(values) > len(types):
        types = (*types, str if kind is BeginTransaction else bool)
    if payload[0] != TRANSACTION_COMMAND or tuple(map(type, values)) != types:
        raise CommandUnknown(f"{kind.__name__} with fields {values!r:.100}")
    fields: list[Any] = [tuple(value) if isinstance(value, list) else value for value in values]
    return kind(*fields)
