"""The operations of the native request MIRROR, and their results. Only `AddMessages` is unsafe to repeat.

"The way back" is the direction from Plait to the other broker. A "name" is one queue or topic.

Each connection of a mirror has an ID, called its "run". A run claims each name that it copies, and gets an epoch
that fences the earlier runs.
"""

from __future__ import annotations

from typing import Annotated, Any

from msgspec import DecodeError, Meta, Struct, msgpack

from plait.wire import Buffer
from plait.wire.backup.operations import Count, Id, Operation
from plait.wire.errors import BadRequest, InUse, PlaitError, from_wire
from plait.wire.mirror.queue_rules import QueueRules, VirtualHost
from plait.wire.mirror.registry import (
    NAMES_MAX,
    Claim,
    Mirrored,
    MirrorStatus,
    Names,
    RefuseFinish,
    Report,
    RequestFinish,
    Text,
)

PARTS_MAX = 500
"""The most partitions in one operation, and batches in one page."""
RECORDS_MAX = 2_000
"""The most records in one batch, and in one step of the way back."""
GROUPS_MAX = 2_000
"""The most consumer groups in one `NoteGroups`."""
PROTOCOL_VERSION = 2
"""Sent in `Site`, because the mirror of 0.5.0 refuses a node that reports a lower one."""
CLUSTER_HEADER = "x-plait-cluster-id"
"""In the SQS gateway's response to ListQueues."""
CONNECTION_PREFIX = "plait-mirror-"
"""A Redis connection whose name is this prefix and a run may change the groups of that run's streams."""

Unsigned = Annotated[int, Meta(ge=0)]
Anchor = tuple[Count, Count]
"""(offset in Plait, the same record's offset in the other broker).

The anchor (10, 7) also maps 11 to 8, 12 to 9 and so on, up to the next anchor.
"""


class Failure(Struct):
    """The error of one part of an operation."""

    code: str
    message: str

    def error(self) -> PlaitError:
        return from_wire(self.code, self.message, {})


class Local(Struct):
    """A queue or topic of this cluster."""

    name: str
    is_queue: bool
    partitions: int
    created_by: str
    """The protocol through which it was created. May be empty."""
    is_temporary: bool
    attributes: dict[str, str | int | bool]
    """Its queue arguments and policy settings, if it was created through AMQP."""
    rules: QueueRules | None = None
    """None for a topic."""
    subscriptions: list[str] = []
    """The shared subscriptions of a topic."""
    is_paused: bool = False
    retention_ms: int | None = None
    """A topic's retention in effect, with its policies."""
    retention_bytes: int | None = None
    is_offline: bool = False
    """Whether a partition can have no leader, because most of its replicas are down."""


class Site(Struct):
    """What a mirror needs to know about the Plait cluster."""

    cluster_id: str
    ports: dict[str, int]
    """The listening ports of the node that answered, by protocol."""
    max_record_bytes: int
    max_batch_bytes: int
    virtual_hosts: dict[str, str]
    """The namespace of each AMQP virtual host."""
    user_namespace: str
    """The namespace of the user that `DescribeSite` names."""
    protocol_version: int = 1


class DescribeSite(Operation[Site]):
    user: Text


class ListLocal(Operation[list[Local]]):
    pass


class DescribeHost(Operation[VirtualHost]):
    namespace: Text


class Listing(Struct):
    version: int
    names: list[Mirrored] | None
    """None if the caller already has this version. A change of a lag or a problem makes no new version."""
    stopped_runs: list[str] = []
    """The runs whose heartbeats have stopped."""
    outages: dict[str, str] = {}
    """The error of each run that cannot reach a broker, by run."""
    routes: list[MirrorStatus] = []
    """A summary of the unfinished names for each direction and URL of another broker."""
    problems: dict[str, str] = {}
    """What each run is waiting for, or has failed at, by run."""
    approvals: dict[str, str] = {}
    """By name, the id of the last request to finish it that its mirror has approved."""


class ListMirrors(Operation[Listing]):
    known_version: int = -1


class ReturnPlan(Struct, frozen=True):
    """Where a partition's records go on the way back. It is stored before they are sent."""

    step: Count
    """The plan's version, which grows with each change."""
    same_until: Count
    """Up to this offset, both brokers have the same offsets."""
    anchors: list[Anchor]
    """In ascending order. There is one after each gap in Plait's offsets."""
    confirmed: Count
    """The other broker has confirmed Plait's records below this offset."""
    planned_end: Count
    """The other broker's end offset, once it has stored all that was sent."""


class PartitionStatus(Struct):
    end: int
    copied_end: int
    """The offset after the last record that a mirror has copied. Any later records were published by clients."""
    messages: int
    """The partition's backlog."""
    plan: ReturnPlan | None
    """None unless a copy back to the other broker has begun."""
    retained_from: int = 0
    """A topic's first offset, once retention has run. While a mirror copies into the topic, retention waits."""
    added_when_copied: int = 0
    """A Redis stream's count of added entries, without those that clients have published since `copied_end`."""
    size_bytes: int = 0
    """Its size, measured as its limit measures it."""
    leased: int = 0
    delayed: int = 0
    dead_letters: int = 0
    """A queue's messages that are on their way to another queue. `messages` does not include them."""
    has_removed_records: bool = False
    """Whether compaction or XDEL may have removed records of a topic between others."""
    stream_groups: int = 0
    discarded: int = 0
    """How many messages a queue has ever dropped by itself, without a client's purge or failures."""


class Inspect(Operation[list[PartitionStatus]]):
    name: Text


class ReadOffsets(Operation[dict[str, dict[int, int]]]):
    """Read a topic's committed offsets, by consumer group or subscription, and then by partition."""

    name: Text


class Claimed(Struct):
    epoch: int
    partitions: list[PartitionStatus]


class ClaimName(Operation[Claimed]):
    """Fence any other mirror of a queue or topic. If a topic is copied into Plait, close it to publishers too.

    The mirror repeats the claim after adding partitions.
    """

    claim: Claim


class Update(Operation[None]):
    change: Report | RequestFinish | RefuseFinish


class Approve(Operation[bool]):
    """Tell the other mirrors of a request to finish that these names are ready. False if the cluster cannot."""

    names: Names
    request_id: Id


Fingerprints = dict[Text, Text]
"""By consumer group, a short text that changes whenever the group does."""


class NoteGroups(Operation[None]):
    """Store, by name, the groups that both brokers have. A cluster below feature level 10 stores nothing."""

    run: Id
    groups: Annotated[dict[Text, Fingerprints], Meta(max_length=NAMES_MAX)]


class ReadGroups(Operation[dict[str, Fingerprints]]):
    """Return what `NoteGroups` has stored."""

    names: Names


class Finish(Operation[None]):
    """End the mirroring of names that still have these epochs, and open them to publishers."""

    epochs: Annotated[dict[str, Count], Meta(max_length=NAMES_MAX)]


class CopiedBatch(Struct, array_like=True):
    data: bytes
    """An ordinary batch, whose records are numbered consecutively."""
    offset_ranges: Annotated[list[tuple[Count, Count]], Meta(min_length=1, max_length=RECORDS_MAX)]
    """The records' offsets in the source, each range as (first, the offset after the last)."""
    stream_ids: Annotated[list[tuple[Unsigned, Unsigned]], Meta(max_length=RECORDS_MAX)] = []
    """For a Redis stream: each entry's milliseconds and sequence number."""


class MirrorPage(Struct):
    """All records that the source has in one partition, from the offset `first` up to, but excluding, `end`."""

    name: Text
    partition: Count
    epoch: Count
    first: Count
    end: Count
    source_start: Count = 0
    """The source has deleted its records below this offset."""
    batches: Annotated[list[CopiedBatch], Meta(max_length=PARTS_MAX)] = []


class CopyRecords(Operation[list[Failure | None]]):
    pages: Annotated[list[MirrorPage], Meta(max_length=PARTS_MAX)]


class PlanStep(Struct):
    name: Text
    partition: Count
    epoch: Count
    plan: ReturnPlan
    """The updated plan, with only the anchors that are new."""


class PlanReturn(Operation[list[Failure | None]]):
    steps: Annotated[list[PlanStep], Meta(max_length=PARTS_MAX)]


class AddMessages(Operation[Failure | None]):
    """Publish a batch to the first partition of a queue, unless the queue would drop messages to make room."""

    name: Text
    run: Id
    batch: bytes


_DECODER: msgpack.Decoder[Operation[Any]] = msgpack.Decoder(
    DescribeSite
    | ListLocal
    | DescribeHost
    | ListMirrors
    | Inspect
    | ReadOffsets
    | ClaimName
    | Update
    | Approve
    | NoteGroups
    | ReadGroups
    | Finish
    | CopyRecords
    | PlanReturn
    | AddMessages
)


def decode_operation(data: Buffer) -> Operation[Any]:
    try:
        return _DECODER.decode(data)
    except (DecodeError, ValueError, RecursionError) as error:
        raise BadRequest(f"invalid mirror operation: {error!s:.200}; nothing was done") from None


def used_error(name: str) -> InUse:
    return InUse(f"{name} has records that were published to Plait; to copy it again, delete it in Plait first")
