"""Commands to the transactions of a coordinator partition, and their form in its log.

A command is the byte TRANSACTION_COMMAND and a CBOR array: [number of its kind, field, field, ...]. A later
version only appends fields or kinds; a reader that meets a kind it does not know must not go on (CommandUnknown).
"""

from __future__ import annotations

from dataclasses import astuple, dataclass

import cbor2

from cluster.model.commands import CommandUnknown

TRANSACTION_COMMAND = 45
"""First byte: what tells these commands from those to positions and groups, which share the log."""


@dataclass(frozen=True, slots=True)
class BeginTransaction:
    """Somebody begins a transaction under this id; whoever had one under it is out."""

    name: str
    producer_id: int
    """One that nobody ever had; used where the id has none, or has used up the epochs of its own."""
    timeout_ms: int
    stamp_ms: int


@dataclass(frozen=True, slots=True)
class JoinTransaction:
    """The transaction may come to these groups from now on: they are told of its end."""

    name: str
    producer_id: int
    epoch: int
    groups: tuple[int, ...]
    stamp_ms: int


@dataclass(frozen=True, slots=True)
class EndTransaction:
    """It is decided, unless it was before."""

    name: str
    producer_id: int
    epoch: int
    committed: bool
    why: str
    """Of one that is given up, for people."""
    stamp_ms: int


@dataclass(frozen=True, slots=True)
class FinishTransaction:
    """All its groups have carried out the decision."""

    name: str
    producer_id: int
    epoch: int
    stamp_ms: int


@dataclass(frozen=True, slots=True)
class StagePositions:
    """Positions of a stream subscription that count if a transaction is committed."""

    producer_id: int
    epoch: int
    until_ms: int
    """After that it is refused."""
    commit: bytes
    """The commit itself, as it goes into the log without a transaction."""
    member: str
    """Of the subscription's group; "": it has none."""
    generation: int
    """The one that the member knew."""
    stamp_ms: int


@dataclass(frozen=True, slots=True)
class SettlePositions:
    """A transaction has ended: its positions count, or are forgotten."""

    producer_id: int
    epoch: int
    committed: bool
    until_ms: int
    stamp_ms: int


TableCommand = BeginTransaction | JoinTransaction | EndTransaction | FinishTransaction
"""Of the partition that has the transaction's id."""
TransactionCommand = TableCommand | StagePositions | SettlePositions

_KINDS: dict[int, tuple[type[TransactionCommand], tuple[type, ...]]] = {
    1: (BeginTransaction, (str, int, int, int)),
    2: (JoinTransaction, (str, int, int, list, int)),
    3: (EndTransaction, (str, int, int, bool, str, int)),
    4: (FinishTransaction, (str, int, int, int)),
    5: (StagePositions, (int, int, int, bytes, str, int, int)),
    6: (SettlePositions, (int, int, bool, int, int)),
}
_NUMBERS = {kind: number for number, (kind, _) in _KINDS.items()}


def encode_transaction_command(command: TransactionCommand) -> bytes:
    """The command as an entry's payload; equal commands give equal bytes."""
    fields = [_NUMBERS[type(command)], *astuple(command)]
    return bytes((TRANSACTION_COMMAND,)) + cbor2.dumps(fields, canonical=True)


def decode_transaction_command(payload: bytes) -> TransactionCommand:
    """The command that `encode_transaction_command` wrote. Raises CommandUnknown."""
    try:
        number, *values = cbor2.loads(payload[1:])
        kind, types = _KINDS[number]
    except (cbor2.CBORError, ValueError, TypeError, KeyError, EOFError) as error:
        raise CommandUnknown(f"no command to a transaction: {payload!r:.100}") from error
    if payload[0] != TRANSACTION_COMMAND or tuple(map(type, values)) != types:
        raise CommandUnknown(f"{kind.__name__} with fields {values!r:.100}")
    if kind is JoinTransaction:
        values[3] = tuple(values[3])
    return kind(*values)
