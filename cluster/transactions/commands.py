"""Transaction commands and their encoding in a coordinator partition's log.

A command is the byte TRANSACTION_COMMAND followed by the CBOR array [kind, *fields]. New versions may only append
fields or kinds. A replica must stop at an unknown kind (CommandUnknown).
"""

from __future__ import annotations

from dataclasses import astuple, dataclass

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


TableCommand = BeginTransaction | JoinTransaction | EndTransaction | FinishTransaction
"""Commands for the coordinator that owns the transactional id."""
TransactionCommand = TableCommand | StageOffsets | SettleOffsets

_KINDS: dict[int, tuple[type[TransactionCommand], tuple[type, ...]]] = {
    1: (BeginTransaction, (str, int, int, int)),
    2: (JoinTransaction, (str, int, int, list, int)),
    3: (EndTransaction, (str, int, int, bool, str, int)),
    4: (FinishTransaction, (str, int, int, int)),
    5: (StageOffsets, (int, int, int, bytes, str, int, int)),
    6: (SettleOffsets, (int, int, bool, int, int)),
}
_NUMBERS = {kind: number for number, (kind, _) in _KINDS.items()}


def encode_transaction_command(command: TransactionCommand) -> bytes:
    fields = [_NUMBERS[type(command)], *astuple(command)]
    if isinstance(command, BeginTransaction) and not command.user:
        fields.pop()
    return bytes((TRANSACTION_COMMAND,)) + cbor2.dumps(fields, canonical=True)


def decode_transaction_command(payload: bytes) -> TransactionCommand:
    """Decode a log entry payload. Raises CommandUnknown."""
    try:
        number, *values = cbor2.loads(payload[1:])
        kind, types = _KINDS[number]
    except (cbor2.CBORError, ValueError, TypeError, KeyError, EOFError) as error:
        raise CommandUnknown(f"invalid transaction command: {payload!r:.100}") from error
    if kind is BeginTransaction and len(values) > len(types):
        types = (*types, str)
    if payload[0] != TRANSACTION_COMMAND or tuple(map(type, values)) != types:
        raise CommandUnknown(f"{kind.__name__} with fields {values!r:.100}")
    if kind is JoinTransaction:
        values[3] = tuple(values[3])
    return kind(*values)
