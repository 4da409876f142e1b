"""Transaction commands in a coordinator partition's log.

The commands that come straight from a Kafka producer's requests carry its epoch. The others carry the
transaction's serial (serials.py).

`name` is the transactional id.
`groups` are Raft groups, not consumer groups. The number in each `@command` identifies the command in the log.
"""

from __future__ import annotations

from msgspec import Struct

from cluster.model.command_table import CommandTable, command

TRANSACTION_COMMAND = 45
"""First byte, which distinguishes transaction commands from offset and group commands in the same log."""
# With `omits_default`, a last field that has its default is not encoded.
TRANSACTION_COMMANDS = CommandTable(first_byte=TRANSACTION_COMMAND, omits_default=True)


@command(TRANSACTION_COMMANDS, 1)
class BeginTransaction(Struct, frozen=True):
    """Begin a transaction and fence the previous producer with this transactional id."""

    name: str
    producer_id: int
    """An unused producer id, taken if the transactional id is new or has exhausted its epochs."""
    timeout_ms: int
    log_time_ms: int
    user: str = ""
    """The user who begins it. Encoded only if set."""


@command(TRANSACTION_COMMANDS, 180)
class BeginAttempt(BeginTransaction, frozen=True):
    """Like BeginTransaction, but refused if a newer request of the same client has overtaken it."""

    attempt: int = 0
    """The low ATTEMPT_BITS count the client's requests, retries included. The bits above identify the client."""


@command(TRANSACTION_COMMANDS, 2)
class JoinTransaction(Struct, frozen=True):
    """Add Raft groups as participants, so that they receive the transaction's outcome."""

    name: str
    producer_id: int
    serial: int
    groups: tuple[int, ...]
    log_time_ms: int


@command(TRANSACTION_COMMANDS, 3)
class EndTransaction(Struct, frozen=True):
    """Commit or abort a transaction, unless its outcome is already decided."""

    name: str
    producer_id: int
    serial: int
    """An operator who aborts a Kafka producer's transaction may give its epoch instead."""
    committed: bool
    reason: str
    """The human-readable reason for an abort."""
    log_time_ms: int


@command(TRANSACTION_COMMANDS, 4)
class FinishTransaction(Struct, frozen=True):
    """Record that all participants have applied the transaction's outcome."""

    name: str
    producer_id: int
    serial: int
    log_time_ms: int


@command(TRANSACTION_COMMANDS, 5)
class StageOffsets(Struct, frozen=True):
    """Stage a stream subscription's offsets, which take effect if the transaction commits."""

    producer_id: int
    serial: int
    until_ms: int
    """Deadline for this command, checked against the newest timestamp in the coordinator's log."""
    commit: bytes
    """The encoded offset commit, in the format used outside transactions."""
    member: str
    """The consumer group member, or empty for a standalone reader."""
    generation: int
    """The member's generation when it sent the commit."""
    log_time_ms: int


@command(TRANSACTION_COMMANDS, 6)
class SettleOffsets(Struct, frozen=True):
    """Apply or discard the staged offsets of a transaction that has ended."""

    producer_id: int
    serial: int
    committed: bool
    until_ms: int
    """The transaction's deadline. At least until then, the coordinator remembers that the transaction has ended.
    """
    log_time_ms: int
    supersedes: bool = False
    """Whether Kafka offsets replace those that others staged earlier.

    Replay only: it is False in logs from below feature level 7.
    """


@command(TRANSACTION_COMMANDS, 175)
class InitProducer(Struct, frozen=True):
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


@command(TRANSACTION_COMMANDS, 176)
class ExtendTransaction(Struct, frozen=True):
    """Add Raft groups to a Kafka producer's transaction, beginning its next one if none is ongoing."""

    name: str
    producer_id: int
    epoch: int
    groups: tuple[int, ...]
    log_time_ms: int


@command(TRANSACTION_COMMANDS, 177)
class CompleteTransaction(Struct, frozen=True):
    """Commit or abort a Kafka producer's latest transaction."""

    name: str
    producer_id: int
    epoch: int
    committed: bool
    log_time_ms: int
    next_id: int = -1
    """The producer id for the next transaction in protocol 2 (KIP-890), or -1 in protocol 1.

    It equals `producer_id` until the epochs of that id run out. Encoded only if set.
    """


@command(TRANSACTION_COMMANDS, 178)
class OpenOffsets(Struct, frozen=True):
    """Open a Kafka producer's transaction on a group coordinator, so that it can stage offsets there."""

    producer_id: int
    serial: int
    until_ms: int
    """Deadline for this command, as in StageOffsets."""
    log_time_ms: int


@command(TRANSACTION_COMMANDS, 179)
class StageGroupOffsets(Struct, frozen=True):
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


def encode_transaction_command(command: TransactionCommand) -> bytes:
    return TRANSACTION_COMMANDS.encode(command)


def decode_transaction_command(payload: bytes) -> TransactionCommand:
    command: TransactionCommand = TRANSACTION_COMMANDS.decode(payload)
    return command
