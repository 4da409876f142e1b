"""The operations of a backup or restore, and their results. All are safe to repeat.

They are encoded alike, as MessagePack, in the native request BACKUP, on the pipe of `plait serve --archive`, and
between nodes.

- A *string* is a Redis string key.
- A loading queue's or topic's *source* is an id that says which topic of which backup it is loaded from.
- A *marker* is a restore marker.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Annotated, Any, Generic, Literal, TypeVar, get_args

from msgspec import DecodeError, Meta, Struct, msgpack

from plait.wire import Buffer
from plait.wire.backup.histories import Claim, KnownArchives, Url
from plait.wire.backup.tiers import NO_TIER, Offer, Span, Tier
from plait.wire.errors import BadRequest, NotFound

T = TypeVar("T")
CUT_IDLE_MS = 60_000
"""How long a node keeps a cut after the last `KeepCut`."""
RANGES_MAX = 1_000
"""Maximum offset ranges or names in one operation."""
ERROR_CHARACTERS_MAX = 1_000
IMPORT_COMPLETE = -1

Count = Annotated[int, Meta(ge=0, le=1 << 61)]
OffsetRanges = Annotated[list[tuple[Count, Count]], Meta(max_length=RANGES_MAX)]
"""(first offset, the offset after the last)."""
Id = Annotated[str, Meta(min_length=1, max_length=64)]
Kind = Literal["definitions", "offsets", "strings", "messages"]


class Operation(Struct, Generic[T], tag=True):
    """An operation whose result is a T."""


class Part(Struct, array_like=True, frozen=True, gc=False):
    """A Raft group in a cut."""

    kind: Kind
    name: str
    partition: int
    group: int
    node: int
    """The node from which the part's data is read."""
    version: int
    """Encodes `applied_index` as its absolute value, and `is_exact` as its sign. Use those properties instead.

    Released formats have this encoding, so it cannot change.
    """
    local_retention: tuple[int | None, int | None] | None = None
    """For a tiered topic, how much stays on the nodes: (milliseconds, bytes)."""

    @property
    def applied_index(self) -> int:
        return abs(self.version)

    @property
    def is_exact(self) -> bool:
        """Whether the applied index alone determines the state.

        This is false if the cut has added to the state the outcomes of transactions that the Raft group had not
        applied yet.
        """
        return self.version >= 0

    def has_same_state(self, other: Part) -> bool:
        return self.is_exact and other.is_exact and self.applied_index == other.applied_index


class Omitted(Struct, frozen=True):
    """A partition that was unavailable, so that the backup lacks its messages."""

    name: str
    partition: int
    nodes: list[str]
    """Those of its nodes that were down."""
    group: int = 0  # its Raft group, or 0 if unknown

    def __str__(self) -> str:
        cause = f"down: {', '.join(self.nodes)}" if self.nodes else "no leader answered"
        return f"partition {self.partition} of {self.name!r} [{cause}]"


class Cut(Struct):
    """The state of the whole cluster at one moment. A partition that is neither a part nor omitted is empty."""

    id: str
    cluster_id: str
    time_ms: int
    pause_ms: float
    """The longest time for which a node applied no entries."""
    checkpoints: int
    """The cluster's count of the checkpoints that archivers have reported to it.

    It falls only if the cluster's disks were rolled back.
    """
    parts: list[Part]
    omitted: list[Omitted]
    archives: KnownArchives
    """What the cluster knows about its archives."""
    archive_url: str = ""
    """The `--archive` of the node that took the cut."""
    steady_ms: int = 0
    """For how long that node's clock had run without a jump."""


class TakeCut(Operation[Cut]):
    known_version: int = -1
    """The version of the definitions that the caller has, or -1. If it is current, the cut leaves them out."""


class KeepCut(Operation[None]):
    """Renew or release a cut, whose data the nodes keep only while it is renewed."""

    cut: Id
    keeps: bool
    """False releases the cut."""


class PartRead(Operation[T]):
    """The base of the operations that read a part. They fail with `cut_lost` if the part's node has failed."""

    cut: Id
    part: Part


class StateChunk(Struct):
    """A piece of a part's state. All fields but `data` describe the whole part."""

    data: bytes
    size_bytes: int
    """Of the whole state."""
    count: int
    """The number of the part's messages, committed offsets or strings, depending on its kind."""
    start: int
    end: int
    """With `start`, the range of the partition's message offsets. `end` is exclusive."""
    records: int
    """The number of records in that range that still exist."""
    tier: Tier = NO_TIER


class ReadState(PartRead[StateChunk]):
    """Read the chunk of a part's state that begins `position` bytes into it."""

    position: Count


class Batches(Struct):
    data: bytes
    """An encoded list of `PageBatch`."""
    end: int
    """Where the next read begins."""
    records: int
    latest: tuple[int, int, bytes] = (0, 0, b"")
    """For a tiered topic: the latest log time, the latest timestamp and the last Redis stream ID."""


class ReadBatches(PartRead[Batches]):
    first: Count
    end: Count


class CountRecords(PartRead[list[int]]):
    """Count the records that still exist in each range of offsets."""

    spans: OffsetRanges
    """Plain offset ranges, not the spans of tiered storage."""


class FindUnreadable(Operation[str]):
    """Return why some node that is up cannot read a span from its own archive, or ""."""

    span: Span
    on_all_nodes: bool = True
    """False asks only the node that gets the operation."""


class AcceptOffer(Operation[None]):
    """Tell a tiered partition where the archive has its old records, so that it drops its own copy."""

    group: int
    offer: Offer


class ClaimCheckpoint(Operation[None]):
    """Register the id of the next checkpoint before it is stored.

    Fails with InUse unless it continues the archive's *history*: the chain of checkpoints that this cluster wrote.
    """

    claim: Claim


class ConfirmCheckpoint(Operation[None]):
    """Make a stored checkpoint the last of its history. Fails with InUse if another was confirmed first."""

    archive_id: Id
    checkpoint_id: Id
    damaged_objects: Count


class ReportArchive(Operation[None]):
    """Record the progress of an archiver or standby, for the status and the metrics."""

    url: Url
    role: Literal["archive", "standby", "forgotten"]
    """Who reports. The value "forgotten" instead removes the URL from the status."""
    interval_ms: Count = 0
    checkpoint: Count = 0
    """The latest checkpoint. With 0, the previously reported number and time stay."""
    time_ms: Count = 0
    error: Annotated[str, Meta(max_length=ERROR_CHARACTERS_MAX)] = ""


class Target(Struct):
    """What a restore must know about the cluster that it writes to."""

    cluster_id: str
    limits: dict[str, int]
    """The node's size limits by name, such as `max_record_bytes`."""
    markers: list[str]
    """The ids of the backups whose restore has begun and not finished."""
    loading: dict[str, str]
    """The source of each queue and topic that is being restored."""
    paused: list[str]
    """The restored queues and topics whose expiry is paused."""
    entries: bytes
    """If requested: its definitions and a page of its strings, as a CBOR sequence."""
    time_ms: int
    """The node's clock."""
    is_upgraded: bool = True
    knows_origins: bool = True
    """Both are always true. Only the tools of 0.5.0 read them."""


class DescribeTarget(Operation[Target]):
    with_entries: bool = False


class FindStrings(Operation[list[str]]):
    """Return the names under which a new queue or topic would replace a Redis string."""

    names: Annotated[list[str], Meta(max_length=RANGES_MAX)]


class PutEntry(Operation[None]):
    """Restore one encoded `Entry` (entries.py)."""

    entry: bytes


class PutTopic(Operation[None]):
    """Create a queue or topic that refuses publishes until it is loaded, or update the one from `source`."""

    entry: bytes
    source: Id
    deadline_ms: Annotated[int, Meta(ge=0, le=(1 << 63) - 1)]
    """When it expires as a Redis key, or 0."""
    scope: Literal["cluster", "standby", "single"]
    """What is being restored: a whole cluster, a standby, or single queues and topics by name."""


class DropTopic(Operation[None]):
    """Delete a queue or topic if it is still being restored from `source`."""

    name: str
    source: Id
    by_follower: bool = False
    """Whether a standby's loader sends this. It is then refused once a promotion has begun."""


class Origin(Struct, array_like=True, frozen=True):
    """The checkpoint or backup directory that an import follows."""

    archive_id: Annotated[str, Meta(max_length=64)]
    """The id of the archive (empty in format 2), or of a backup directory, whose number and time are 0."""
    number: Count
    time_ms: Count
    request: Annotated[str, Meta(max_length=64)] = ""
    """How the operator chose the checkpoint: "latest", "fixed" or "age N"."""

    def is_same(self, other: Origin) -> bool:
        return (self.archive_id, self.number, self.time_ms) == (other.archive_id, other.number, other.time_ms)

    def leads_to(self, other: Origin, *, is_final: bool) -> bool:
        """Return whether an import from this origin can continue with the checkpoint `other`.

        An import can always continue with the same checkpoint. It can also move on to a later checkpoint of the
        same archive, unless its snapshot has begun to arrive (`is_final`).
        """
        if is_final or other.number <= self.number:
            return self.is_same(other)
        is_archive_unknown = self.archive_id == ""  # format 2 has no archive ids
        return is_archive_unknown or self.archive_id == other.archive_id


class ImportStatus(Struct):
    export_id: str
    """Identifies the saved partition that is imported. Empty if no import has begun."""
    origin: Origin | None
    start: int
    """The import has no batches below this offset, because they were unneeded or stayed in the archive."""
    end: int
    """The offset after the imported batches, or 0 for a complete import without an origin."""
    is_final: bool
    """Whether the snapshot has begun to arrive."""
    has_new_messages: bool
    """Whether messages are known to have been published after the import."""
    messages: int
    """The partition's backlog."""


class DescribeImports(Operation[list[ImportStatus]]):
    """Describe each partition of a queue or topic."""

    name: str


class PrepareImport(Operation[int]):
    """Begin or continue an import. The result is the offset after its batches, or IMPORT_COMPLETE."""

    name: str
    partition: Count
    export_id: Id
    snapshot_bytes: Annotated[int, Meta(ge=0, lt=1 << 32)]
    dropped: OffsetRanges
    """Offsets that the snapshot will not need."""
    origin: Origin | None = None


class TrimImport(Operation[None]):
    """Send a standby's partition a chunk of its snapshot.

    After the last chunk, the partition frees the batches that the snapshot no longer refers to.
    """

    name: str
    partition: Count
    origin: Origin
    snapshot_bytes: Annotated[int, Meta(ge=1, lt=1 << 32)]
    position: Count
    chunk: bytes


class MoveStatus(Struct):
    is_running: bool
    moved: int
    problem: str


class MoveRestored(Operation[MoveStatus]):
    """Describe the move of a restored queue's messages into a live queue.

    With `starts`, first start or continue that move.
    """

    name: str
    into: str
    starts: bool


class PutPage(Operation[bool]):
    """Import a page. The result says whether the partition is complete."""

    name: str
    partition: Count
    page: bytes


class AdvanceRestore(Operation[None]):
    step: Literal["loaded", "resumed", "unmarked"]
    """The step "loaded" opens the named queues and topics for publishes, and "resumed" resumes their expiry.

    The step "unmarked" deletes the named markers.
    """
    names: Annotated[list[str], Meta(max_length=RANGES_MAX)]


_DECODER: msgpack.Decoder[Operation[Any]] = msgpack.Decoder(
    TakeCut
    | KeepCut
    | ReadState
    | ReadBatches
    | CountRecords
    | FindUnreadable
    | AcceptOffer
    | ClaimCheckpoint
    | ConfirmCheckpoint
    | ReportArchive
    | DescribeTarget
    | FindStrings
    | PutEntry
    | PutTopic
    | DropTopic
    | PrepareImport
    | DescribeImports
    | TrimImport
    | MoveRestored
    | PutPage
    | AdvanceRestore
)


def decode_operation(data: Buffer) -> Operation[Any]:
    try:
        return _DECODER.decode(data)
    except (DecodeError, ValueError, RecursionError) as error:
        raise BadRequest(f"invalid backup operation: {error!s:.200}; nothing was done") from None


def cut_lost(cause: str) -> NotFound:
    return NotFound(f"the backup was interrupted, because {cause}; run it again", interrupted=True)


class Cluster:
    """Runs operations through a function that sends an encoded one and returns the encoded result."""

    def __init__(self, send: Callable[[bytes], Awaitable[Buffer]]) -> None:
        self._send = send

    async def run(self, operation: Operation[T]) -> T:
        # The result's type is the T in the operation's base class, as in `class TakeCut(Operation[Cut])`.
        operation_class: Any = type(operation)
        (result_type,) = get_args(operation_class.__orig_bases__[0])
        response = await self._send(msgpack.encode(operation))
        result: T = msgpack.decode(response, type=result_type)
        return result
