"""The messages with which a node forwards publishes to a partition's leader, and consumes from it.

On the wire, a message is a *head*, the list of its TAG and its fields, and a payload of bytes. For speed, the
senders and receivers of publishes and deliveries convert heads themselves, without `to_head` and `from_head`.

A *session* carries the deliveries from one leader node to all consumers on another node.
"""

from __future__ import annotations

from typing import Any

from msgspec import field

from replication.runtime.peer_messages import Message

# The channel "partition", served by rpc_server.py. Its other tags are the numbers of the RPCs in node/rpc/.


class ForwardPublish(Message, gc=False):
    """The payload is a record batch. The response is PublishStored.

    Nodes of 0.5 leave out the trailing fields that have their default.
    """

    TAG = 0
    IGNORES_EXTRA = True
    group: int
    """The partition's Raft group."""
    term: int
    """The leader refuses the publish in any other Raft term."""
    incarnation: int
    """Identifies the sending node and its current start."""
    number: int
    """Stays the same in a retry, so that the leader can deduplicate the publish."""
    stream: int
    """Identifies a series of publishes that the leader must store in the order of their `sequence`."""
    sequence: int
    client: str
    wait_ms: int
    """How long backpressure may hold the publish back."""
    after: int = 0
    """The `number` of a publish that the leader must have accepted first, or 0."""
    kind: int = 0
    """A `BatchKind`, which says how a queue's length limit treats the batch."""
    producers: bytes = b""
    """If the batch merges several publishes, the producer id, epoch and sequence number of each record."""


PUBLISH_HEAD_LENGTH_MAX = 1 + len(ForwardPublish.__struct_fields__)  # with the tag


class PublishStored(Message, gc=False):
    """The result of a publish. The receiver calls `Published(*head)`, so that class starts with these fields."""

    partition: int
    base_offset: int
    timestamp_ms: int
    throttle_ms: int
    duplicate: bool


class ClientDisconnected(Message):
    """Tells the leader to drop the waiting publishes of one of the sender's clients."""

    TAG = 100
    group: int
    client: str


class EndStream(Message):
    """Tells the leader to reject the publishes that it has buffered behind a failed one."""

    TAG = 101
    group: int
    incarnation: int
    next_stream: int
    """Ends every `ForwardPublish.stream` below this one."""


# The channel "consumers", from a consumer's node to the leader, served by remote_consumers.py.


class OpenSession(Message):
    """Opens the session for all consumers of the sender. It is answered, with an error, when the session ends."""

    TAG = 1
    session: int


class AttachConsumer(Message):
    """Adds a consumer to a session. The response is ConsumerAttached."""

    TAG = 2
    IGNORES_EXTRA = True
    session: int
    group: int
    consumer_id: str
    """Ends with a dot and the number by which the other messages name the consumer."""
    subscription: str
    prefetch: int
    lease_ms: int
    paused: bool
    delivered_lease_id: int
    delivered_offset: int
    """This and `delivered_lease_id` identify the last record that the consumer has received."""
    options: list[Any] = field(default_factory=list)
    """The fields of `DispatchOptions`, or empty for the default options."""
    share_serial: int = 0
    """Above 0, `prefetch` is a share of a credit pool, and this is its `ShareChange.serial`."""

    def to_head(self) -> list[Any]:
        """Without a share, the head is that of release 0.5."""
        head = super().to_head()
        return head if self.share_serial else head[:-1]


class ConsumerAttached(Message):
    IGNORES_EXTRA = True
    since_ms: int
    """When the consumer first attached."""


class PauseConsumer(Message):
    """Stops or resumes the deliveries to a consumer."""

    TAG = 3
    session: int
    consumer: int
    paused: bool


class ThrottleConsumer(Message):
    """Stops or resumes assigning new messages to a consumer. Those already assigned are still delivered."""

    TAG = 4
    session: int
    consumer: int
    throttled: bool


class SetPrefetch(Message):
    TAG = 5
    session: int
    consumer: int
    prefetch: int


class ChangeShares(Message):
    """Changes consumers' shares of their credit pools. ShareReported confirms each. Needs feature level 11."""

    TAG = 6
    session: int
    rows: list[Any]
    """Each is a consumer's number, followed by the fields of `ShareChange`."""


# The channel "deliveries", from the leader to a consumer's node, served by consumer_proxy.py.


class DeliveryFrame(Message):
    """The payload is the records of all DeliveredRun rows, in order."""

    session: int
    sequence: int
    rows: list[Any]
    """Heads of the messages below. Only their lengths tell them apart."""


class DeliveredRun(Message, gc=False):
    """Consecutive records under one lease. `LeasedRun` and `RecordRun` describe the fields."""

    consumer: int
    lease_id: int
    deliveries: int
    base_offset: int
    base_timestamp_ms: int
    append_time: bool
    first_delta: int
    count: int
    size_bytes: int
    isolation_ms: int = 0
    """Nonzero only for a suspected poison message. Nodes of 0.5 leave out a 0."""


class LeaseTimedOut(Message):
    consumer: int


class ConsumerDetached(Message):
    consumer: int
    error_code: str
    error_message: str


class ShareReported(Message, gc=False):
    """`ShareReport` describes the fields. Only a consumer that has a share gets this."""

    consumer: int
    serial: int
    used: int
    wants_credit: bool
    awaits_answer: bool


SHARE_ROW_LENGTH = len(ShareReported.__struct_fields__)
TIMED_OUT_ROW_LENGTH = len(LeaseTimedOut.__struct_fields__)
DETACHED_ROW_LENGTH = len(ConsumerDetached.__struct_fields__)
