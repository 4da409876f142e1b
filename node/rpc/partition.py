"""RPCs handled by a partition's leader.

`@rpc` gives each kind of RPC a number, and a node rejects numbers that it does not know. So sending a new command
in a new kind of RPC keeps an older node from proposing a command that it cannot apply.

`partition.failure` is None exactly while the local replica leads and serves.
"""

from __future__ import annotations

from typing import Any, Self

from cluster.catalogue.subscriptions import Subscription, subscription_from
from cluster.model.features import LEVEL_11
from node.delivery.history import ACKED, DISCARDED, DROPPED, REQUEUED
from node.delivery.lease_owners import SHARE_REQUEST
from node.delivery.record_state import CRASHED, REJECTED, Loss
from node.delivery.subscription import Renewed, Settled
from node.partition.actor import Partition
from node.partition.counts import count_unread
from node.partition.describe import PartitionStats, leader_stats
from node.partition.mailbox import ConsumersGone, Submit
from node.partition.reading.fetch import Fetch, Fetched, Locate, Located
from node.partition.reading.follower_lag import READERS_NS
from node.rpc.base import (
    LocalReplicas,
    MailboxRpc,
    PartitionRead,
    PartitionRpc,
    Rpc,
    post,
    rpc,
)
from node.rpc.encodings import HEADER, HEADER_NO_RESULT, Header
from node.state.commands import leases, queues
from node.state.commands.table import command_level
from node.structures.ranges import normalize, subtract
from plait.wire.errors import StorageDamaged, Unavailable
from plait.wire.native import pending
from plait.wire.native.frames import decode_plain, encode_plain
from replication.peers.channels import Response
from replication.runtime.environment import Buffer
from replication.runtime.promise import Promise


@rpc(1, HEADER, read_only=True, traffic=True)
class FetchRpc(MailboxRpc[Fetched]):
    """Fetch record batches, starting at an offset."""

    offset: int
    max_bytes: int
    max_wait_ms: int
    nearest: bool = False
    """Allow a follower to serve the fetch. Only for local calls; never sent to another node."""

    def message(self, promise: Promise[Fetched]) -> object:
        return Fetch(self.offset, self.max_bytes, self.max_wait_ms, self.nearest, promise)

    def encode_request(self) -> Response:
        return [self.offset, self.max_bytes, self.max_wait_ms], ()

    @classmethod
    def encode_response(cls, result: Fetched) -> Response:
        lengths = [len(batch) for batch in result.batches]
        return [result.start_offset, result.end_offset, result.next_offset, lengths], result.batches

    @classmethod
    def decode_response(cls, fields: list[Any], payload: memoryview) -> Fetched:
        start, end, next_offset, lengths = fields
        batches: list[Buffer] = []
        at = 0
        for length in lengths:
            batches.append(payload[at : at + length])
            at += length
        return Fetched(start, end, next_offset, batches)


@rpc(2, HEADER, read_only=True)
class FindOffsetRpc(MailboxRpc[Located]):
    """Look up the start offset, the end offset, or the first offset at or after a timestamp (ms)."""

    at: str | int
    """"start", "end", a timestamp, or a negative number.

    If a partition has no leader when a subscription asks to start at some offset or time, that position is kept
    as a negative number (plait/wire/native/pending.py). This request then resolves it to a real offset.
    """

    def message(self, promise: Promise[Located]) -> object:
        if isinstance(self.at, str) or self.at >= 0:
            return Locate(self.at, promise=promise)
        kind, value = pending.read_pending_start(self.at)
        if kind == pending.OFFSET:  # that offset, clamped to the partition's start and end
            return Locate("start", promise=promise, lowest=value)
        by_log_time = kind == pending.LOG_TIME
        return Locate(value, promise=promise, by_log_time=by_log_time)

    @classmethod
    def encode_response(cls, result: Located) -> Response:
        return [result.offset, result.start, result.end], ()

    @classmethod
    def decode_response(cls, fields: list[Any], payload: memoryview) -> Located:
        return Located(*fields)


@rpc(3, HEADER, read_only=True)
class DescribeRpc(PartitionRpc[PartitionStats]):
    """Return a partition's current statistics, even if its storage is damaged."""

    def serve(self, partition: Partition, promise: Promise[PartitionStats]) -> None:
        def on_result(done: Promise[int]) -> None:
            if done.error is None or isinstance(done.error, StorageDamaged):
                promise.resolve(leader_stats(partition))
            else:
                promise.reject(done.error)

        partition.read_index().then(on_result)

    @classmethod
    def encode_response(cls, result: PartitionStats) -> Response:
        shared: dict[str, list[Any]] = {}
        for name, (backlog, leased, consumers) in result.shared.items():
            shared[name] = [backlog, leased, consumers]
            # Two more parts follow: whether the subscription is attended (it has a consumer or was polled
            # recently), and the codes that say why it is stuck. They are left out if the receiver would assume
            # the same anyway: that it is not stuck, and that it is attended exactly if it has consumers.
            stuck = result.stuck.get(name, [])
            is_attended = name in result.attended
            if stuck or (is_attended and not consumers):
                shared[name] += [is_attended, *stuck]
        return [result.partition, shared], ()

    @classmethod
    def decode_response(cls, fields: list[Any], payload: memoryview) -> PartitionStats:
        partition, shared = fields
        counts = {}
        stuck = {}
        attended = set()
        for name, (backlog, leased, consumers, *optional) in shared.items():
            is_attended = optional[0] if optional else False
            stuck_codes = optional[1:]
            counts[name] = (backlog, leased, consumers)
            stuck[name] = stuck_codes
            if consumers or is_attended:
                attended.add(name)
        return PartitionStats(partition, counts, stuck, frozenset(attended))


@rpc(460, since=LEVEL_11, read_only=True)
class CountUnreadRpc(PartitionRead[list[int]]):
    """Return a reader's lag from each of some offsets of a topic's partition."""

    offsets: list[int]

    def read(self, partition: Partition) -> list[int]:
        return [count_unread(partition.state, offset) for offset in self.offsets]


@rpc(13, HEADER, idempotent=False)
class CommandRpc(MailboxRpc[Any]):
    """Apply one command (node/state/commands/) to a partition's state machine and return its result."""

    command: list[Any]

    def level(self) -> int:
        return max(self.SINCE, command_level(self.command))

    def message(self, promise: Promise[Any]) -> Submit:
        return Submit(self.command, promise=promise)

    def encode_request(self) -> Response:
        kind, *arguments = self.command
        return [], [encode_plain([int(kind), *arguments])]  # the encoder does not accept enums

    @classmethod
    def decode_request(cls, fields: list[Any], payload: memoryview) -> Self:
        return cls(decode_plain(bytes(payload)))


@rpc(4, HEADER, traffic=True)
class SettleLeasesRpc(CommandRpc):
    """Ack, requeue, reject or extend leased records.

    A retry is harmless, because it names leases that the first attempt has ended. It must not report them as lost.
    """

    def for_retry(self, waited_ms: int) -> SettleReceivedRpc:
        return SettleReceivedRpc(self.command)

    def is_conclusive(self, result: Settled) -> bool:
        # The history is short, so it may no longer show that the earlier attempt has settled the lost records.
        return not result.lost or self.command[0] == leases.extend.number

    @classmethod
    def encode_response(cls, result: Settled | Renewed) -> Response:
        fields: list[Any] = [result.records]
        if isinstance(result, Renewed):
            fields.append([list(cancelled) for cancelled in result.cancelled])
        return fields, [encode_plain([list(lost) for lost in result.lost])]

    @classmethod
    def decode_response(cls, fields: list[Any], payload: memoryview) -> Settled | Renewed:
        records, *optional = fields
        lost = [(first, last) for first, last in decode_plain(bytes(payload))]
        if optional:
            return Renewed(records, lost, [(first, last) for first, last in optional[0]])
        return Settled(records, lost)


_EVENTS = {
    leases.ack.number: (ACKED,),
    leases.extend.number: (),  # an extension does not end the lease
    leases.return_.number: (REQUEUED,),
    leases.release.number: (REQUEUED,),
    leases.reject.number: (REJECTED, DISCARDED + REJECTED),  # dead-lettered, or else discarded
}
"""Maps each settle command's number to the events that it can leave in the history.

Events are integers. The event for "discarded because it was rejected" is the sum DISCARDED + REJECTED.
"""


@rpc(112, HEADER, traffic=True)
class SettleReceivedRpc(SettleLeasesRpc):
    """Like `SettleLeasesRpc`, but safe to retry. These records are not reported as lost:

    - those that the history shows as settled in the same way, by an earlier attempt
    - those that were purged while a Kafka share consumer held them
    - those that retention has removed from a topic
    """

    def is_conclusive(self, result: Settled) -> bool:
        return True  # a receipt's holder may repeat a settlement anyway, and then gets the same answer

    def handle(self, replicas: LocalReplicas, group: int, promise: Promise[Any]) -> None:
        kind, subscription, items, *_ = self.command
        if kind not in _EVENTS:  # `kind` is the command's number; any other command's result is left as it is
            post(replicas, group, Submit(self.command, promise=promise), promise)
            return

        def on_result(done: Promise[Settled]) -> None:
            """Remove from the lost leases those that an earlier attempt has settled, or whose records are gone."""
            partition = replicas.partition_of(group)
            shared = partition.state.shared.get(subscription) if partition is not None else None
            if done.value is None or not done.value.lost:  # the command failed, or no lease was lost
                promise.complete_from(done)
                return
            if partition is None or shared is None:  # deleted meanwhile, so there is no history to check
                promise.complete_from(done)
                return
            # The three cases of the class's docstring, in order. `without_trimmed` handles the last.
            gone = shared.history.ranges_of(_EVENTS[kind], items)
            gone += shared.history.ranges_of((DROPPED,), items, SHARE_REQUEST)  # purged from a share consumer
            settled = done.value._replace(lost=subtract(done.value.lost, normalize(gone)))
            promise.resolve(leases.without_trimmed(partition.state, subscription, settled))

        message = self.message(Promise())
        message.promise.then(on_result)
        post(replicas, group, message, message.promise)


@rpc(5, HEADER_NO_RESULT)
class ReleaseLeasesRpc(MailboxRpc[None]):
    """Release the leases of consumers that have disconnected from the calling node."""

    consumers: list[str]
    cancelled: bool = False
    """Whether the clients cancelled the consumers explicitly."""
    loss: Loss = CRASHED
    """Says which of the released deliveries count toward `max_deliveries`."""
    held_elsewhere: int | None = None
    """See `ConsumersGone`. Nodes of 0.5 ignore it."""

    def message(self, promise: Promise[None]) -> object:
        return ConsumersGone(self.consumers, promise, self.cancelled, self.loss, self.held_elsewhere)

    def needs_confirmation(self, result: None) -> bool:
        # Confirm that this node still leads. A newer leader may have granted leases that are unknown here.
        return True

    def encode_request(self) -> Response:
        fields = [self.cancelled, *map(int, self.loss)]
        if self.held_elsewhere is not None:
            fields.append(self.held_elsewhere)
        return fields, [encode_plain(self.consumers)]

    @classmethod
    def decode_request(cls, fields: list[Any], payload: memoryview) -> ReleaseLeasesRpc:
        consumers = [str(consumer) for consumer in decode_plain(bytes(payload))]
        cancelled, *loss_fields = fields
        loss = Loss(*loss_fields[: len(Loss._fields)])
        later_fields = loss_fields[len(Loss._fields) :]  # a newer node may send more than this one knows
        held_elsewhere = later_fields[0] if later_fields else None
        return cls(consumers, bool(cancelled), loss, held_elsewhere)


@rpc(25, HEADER)
class IdempotentCommandRpc(CommandRpc):
    """Apply an idempotent partition command, which may be retried."""


@rpc(26, HEADER, read_only=True)
class RedriveStatusRpc(PartitionRead[dict[str, Any]]):
    """Return the progress of a partition's latest redrive, or an empty dict if there was none."""

    def read(self, partition: Partition) -> dict[str, Any]:
        return partition.movers.redrive_status()


@rpc(395, HEADER, read_only=True)
class WasRestoredRpc(PartitionRead[bool]):
    """Return whether a partition came from a backup or an archive."""

    def read(self, partition: Partition) -> bool:
        return bool(partition.state.imported.export_id)


@rpc(30, HEADER_NO_RESULT)
class SettingsBarrierRpc(Rpc[None]):
    """Wait until a partition has applied the settings of this `version` of the cluster's metadata (catalogue)."""

    version: int

    def handle(self, replicas: LocalReplicas, group: int, promise: Promise[None]) -> None:
        # If this node has no replica of the partition, nothing happens until `post`, which rejects the request.
        if replicas.partition_of(group) is not None and replicas.catalogue_version < self.version:
            promise.reject(
                Unavailable(f"this node has not applied catalogue version {self.version} yet; try again")
            )
            return
        partition = replicas.partition_of(group)
        if partition is not None:  # a new policy is applied gradually, and may not have reached this topic yet
            replicas.apply_settings(partition.topic.topic_id)
        # The barrier is applied after all proposals that were made under the old settings.
        post(replicas, group, Submit(queues.settings_barrier(self.version), promise), promise)


@rpc(35, Header(result="header"))
class SubscribeRpc(PartitionRpc[bool]):
    """Create a shared subscription on a partition and return whether it is new there.

    The request carries the whole subscription because the leader's catalogue may be behind.
    """

    subscription: Subscription

    def serve(self, partition: Partition, promise: Promise[bool]) -> None:
        partition.subscription_sync.subscribe(self.subscription).then(promise.complete_from)

    def encode_request(self) -> Response:
        return [], [encode_plain(self.subscription.to_snapshot())]

    @classmethod
    def decode_request(cls, fields: list[Any], payload: memoryview) -> SubscribeRpc:
        return cls(subscription_from(decode_plain(bytes(payload))))


@rpc(36, Header(result="header"), idempotent=False)
class SeekSharedRpc(PartitionRpc[int]):
    """Seek a shared subscription and return its new offset. Not idempotent: a retry would undo later acks."""

    name: str
    subscription_id: int
    start: str | int
    start_ms: int | None

    def serve(self, partition: Partition, promise: Promise[int]) -> None:
        seek = partition.subscription_sync.seek(self.name, self.subscription_id, self.start, self.start_ms)
        seek.then(promise.complete_from)


@rpc(400, HEADER, read_only=True)
class ServeReadersRpc(PartitionRpc[bool]):
    """Tell the leader that clients read from the follower on `node`. Return whether it may keep serving them."""

    node: int

    def serve(self, partition: Partition, promise: Promise[bool]) -> None:
        if partition.failure is not None:
            promise.reject(partition.refusal())
            return
        partition.group.expect_readers(self.node, partition.scheduler.clock.monotonic_ns() + READERS_NS)
        promise.resolve(self.node in partition.readable_followers())
