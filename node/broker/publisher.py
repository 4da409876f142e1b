"""The publish path: validate a batch, choose its partition and forward it to the leader."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial

from cluster.auth.producer_ids import bind_producer_id
from cluster.catalogue.topics import Topic
from cluster.model.features import LEVEL_11
from cluster.model.topic_settings import is_compacted
from node.broker.resolver import NameResolver
from node.broker.service import BrokerContext, BrokerService, spawned
from node.partition.context import TargetPartition
from node.partition.mailbox import Published
from node.partition.publish import PUBLISH_WAIT_MS
from node.records.delivery_options import parse_options, refusal
from node.records.origins import Origin
from node.records.validation import BatchValidator, batch_limits, check_batch, valid_timestamps
from node.routing.ordered_publisher import OrderedPublisher
from node.routing.partitioner import Partitioner
from node.routing.publish_forwarder import FlowControl, PublishForwarder
from node.routing.publish_merger import PublishMerger
from node.rpc.queues import FindOriginalsRpc, Originals
from node.state.dead_letter_outbox import OUTBOX_PRODUCERS
from plait.wire.batch import BatchHeader, read_header, validate
from plait.wire.errors import FEATURE_LEVEL, BatchInvalid, NotFound, Overloaded, PlaitError
from replication.runtime.environment import Buffer
from replication.runtime.promise import Promise, rejected

REDRIVE_WAIT_MS = 200
"""How long a batch moved out of a dead-letter queue waits on backpressure. Short, so other targets can proceed."""

CheckOrigins = Callable[[Iterable[Origin]], None]


class Publisher(BrokerService):
    """Publishes clients' record batches (`Broker.publisher`)."""

    def __init__(self, context: BrokerContext, forwarder: PublishForwarder, partitioner: Partitioner) -> None:
        super().__init__(context)
        self._forwarder = forwarder
        self._ordered = OrderedPublisher(forwarder)
        self._merger = PublishMerger(forwarder, context.limits.max_batch_bytes)
        self._partitioner = partitioner
        self._validator = BatchValidator(context.tasks)

    def new_producer(self, user: str = "") -> Promise[tuple[int, int]]:
        """Allocate (producer id, epoch) for an idempotent producer. Ids are never reused."""

        def bind_to_user(allocated: tuple[int, int]) -> tuple[int, int]:
            producer_id, epoch = allocated
            return bind_producer_id(producer_id, user), epoch

        return self._spawn("producer", self._metadata.new_producer()).map(bind_to_user)

    def publish(
        self,
        name: str,
        partition: int,
        batch: Buffer,
        client: str,
        wait_ms: int = -1,
        flow: FlowControl | None = None,
        is_alone: bool = False,
        check_origins: CheckOrigins | None = None,
    ) -> Promise[Published]:
        """Store a record batch, and resolve once a majority has synced it.

        - `partition`: -1 lets the broker choose.
        - `client`: identifies the sender. Under backpressure, clients share the capacity fairly.
        - `wait_ms`: how long the batch may wait under backpressure. -1 selects the maximum, PUBLISH_WAIT_MS.
        - `flow`: if given, this node resends a refused batch, and the client's later batches wait for it.
        - `is_alone`: the client's earlier publishes have completed, so this one may be merged with others'.
        - `check_origins`: raises to refuse what the records' headers say about where they came from.
        """
        wait_ms = min(wait_ms, PUBLISH_WAIT_MS) if wait_ms >= 0 else PUBLISH_WAIT_MS
        request = partial(self._publish, name, partition, batch, client, wait_ms, flow, is_alone, check_origins)
        return self._resolver.retry_if_stale(request)

    @spawned("originals")
    async def originals(self, name: str, dedup_ids: list[str]) -> Originals:
        """Find the first messages that were published with deduplication ids, within the queue's window."""
        originals: Originals = {}
        for group in self._resolver.find(name).groups:
            originals |= await self._rpc.call(group, FindOriginalsRpc(dedup_ids)).wait()
        return originals

    def leader_elsewhere(self, name: str, partition: int) -> tuple[int, str]:
        """Return (node id, client address) of the partition's leader, or (0, "") if it is local or unknown."""
        topic = self._catalogue.topic(name)
        if topic is None or partition >= len(topic.groups) or self._replicas.leads(topic.groups[partition]):
            return 0, ""
        leader = self._rpc.leaders.node(topic.groups[partition])
        is_other_node = leader not in (0, self._metadata.node_id)  # 0 means that no leader is known
        node = self._catalogue.node(leader) if is_other_node else None
        return (leader, node.native) if node is not None and node.native else (0, "")

    def set_entry_node(self, client: str, node: int) -> None:
        """Record the node that a client first connected to, and that redirected it here.

        Until `client_gone`, the client's publishes count as that node's traffic.
        """
        if self._catalogue.node(node) is not None:
            self._merger.entry_nodes[client] = node

    def client_gone(self, client: str) -> None:
        """Drop the waiting publishes of a closed connection."""
        self._merger.entry_nodes.pop(client, None)
        self._forwarder.client_gone(client)

    def _publish(
        self,
        name: str,
        partition: int,
        batch: Buffer,
        client: str,
        wait_ms: int,
        flow: FlowControl | None,
        is_alone: bool,
        check_origins: CheckOrigins | None,
    ) -> Promise[Published]:
        try:
            topic = self._resolver.find(name)
            limits = batch_limits(topic.settings, self._limits, len(batch))
            header = validate(batch, limits)
            if header.is_control or (header.is_transactional and header.producer_id < 0):
                raise BatchInvalid(
                    "cannot publish a control batch, or a transactional batch without a producer id"
                )
            if header.producer_id >= OUTBOX_PRODUCERS:  # the ids with which the broker moves dead letters
                raise BatchInvalid(f"producer id {header.producer_id} is reserved; request an id from the broker")
        except PlaitError as error:
            return rejected(error)
        timestamps = valid_timestamps(topic.settings, self._forwarder.scheduler.clock.wall_ms)
        # A record for a compacted topic can both lack a key and have an invalid timestamp. Kafka reports the key
        # first. So `needs_keys` makes the timestamp check skip records without a key, which the leader refuses.
        needs_keys = timestamps is not None and is_compacted(topic.settings)
        origins: dict[Origin, None] | None = None if check_origins is None else {}
        check = partial(
            check_batch,
            batch,
            header,
            limits,
            timestamps=timestamps,
            needs_keys=needs_keys,
            origins=origins,
        )
        if self._catalogue.features < LEVEL_11 and topic.kind == "queue":
            check = partial(_check_without_jobs, check, header, self._catalogue.level_error(LEVEL_11))
        checked: Promise[Buffer] = self._validator.validate(client, len(batch), header.count, check)
        if flow is not None and isinstance(checked.error, Overloaded):
            # The validator's queue is full. Pause the connection, and queue the batch anyway by passing size 0.
            overload = checked.error
            checked = self._validator.validate(client, 0, header.count, check)
            flow.on_wait(overload, checked)
        if check_origins is not None and origins is not None:
            checked = checked.map(partial(_with_allowed_origins, check_origins, origins))
        if checked.error is not None:
            return rejected(checked.error)
        if checked.done:
            return self._offer(topic, partition, header, client, wait_ms, flow, is_alone, checked.result())
        offer = partial(self._offer, topic, partition, header, client, wait_ms, flow, is_alone)
        # A client that expects no acknowledgement may disconnect at once, and its batch must still be stored.
        return self._offer_later(checked, offer, outlives_client=flow is not None and flow.unacknowledged)

    @staticmethod
    def _offer_later(
        checked: Promise[Buffer], offer: Callable[[Buffer], Promise[Published]], *, outlives_client: bool
    ) -> Promise[Published]:
        """Call `offer` once a batch has been validated in the background, unless its client has given up."""
        promise: Promise[Published] = Promise()

        def on_validated(checked: Promise[Buffer]) -> None:
            if checked.error is not None:
                promise.reject(checked.error)
                return
            if checked.abandoned:  # the client may have retried through another node and sent later batches
                return
            published = offer(checked.result())
            published.then(promise.complete_from)
            promise.when_abandoned(published.abandon)

        checked.then(on_validated)
        if not outlives_client:
            promise.when_abandoned(checked.abandon)
        return promise

    def _offer(
        self,
        topic: Topic,
        partition: int,
        header: BatchHeader,
        client: str,
        wait_ms: int,
        flow: FlowControl | None,
        is_alone: bool,
        batch: Buffer,
    ) -> Promise[Published]:
        """Choose the partition of a valid batch, and send it toward the leader."""
        try:
            number = self._partitioner.partition_of(topic, partition, header)
        except PlaitError as error:
            return rejected(error)
        group = topic.groups[number]
        name = f"{topic.name}/{number}"
        if flow is None:
            return self._merger.publish(group, name, batch, header, client, wait_ms, is_alone)
        return self._ordered.publish(flow, group, name, batch, header, client, wait_ms)


def publish_dead_letters(
    resolver: NameResolver, forwarder: PublishForwarder, to: str | TargetPartition, group: int, batch: bytes
) -> Promise[Published]:
    """Publish a batch that the partition with Raft group `group` moves to or from a dead-letter queue.

    `to` is a dead-letter queue's name, or the target partition of a redrive, which moves dead letters back. A name
    always stands for partition 0, so a retry is deduplicated even if the queue has gained partitions.
    """
    expected_group = None  # the Raft group that a redrive's target partition must still have
    if isinstance(to, str):
        name = to
        partition = 0
    else:
        name, partition, expected_group = to
    try:
        target_group = resolver.raft_group(name, partition, kind="")  # either a queue or a topic
        if expected_group not in (None, target_group):
            raise NotFound(f"{name} was deleted and recreated; nothing was stored in the new one")
    except PlaitError as error:
        return rejected(error)
    client = f"dead-letters/{group}"
    is_redrive = expected_group is not None
    wait_ms = REDRIVE_WAIT_MS if is_redrive else PUBLISH_WAIT_MS
    return forwarder.publish(target_group, f"{name}/{partition}", batch, read_header(batch), client, wait_ms)


def _with_allowed_origins(check_origins: CheckOrigins, origins: Iterable[Origin], batch: Buffer) -> Buffer:
    check_origins(origins)
    return batch


def _check_without_jobs(
    check: Callable[[int], Buffer | None], header: BatchHeader, level_error: PlaitError, max_decoded_bytes: int
) -> Buffer | None:
    """Like `check`, and refuse jobs. An older leader would store them as plain messages, which no id names."""
    batch = check(max_decoded_bytes)
    runs = None if batch is None else parse_options(batch, header, max_decoded_bytes)
    if runs is None:
        return None
    jobs = [run for run in runs if run.job]
    if not jobs:
        return batch
    if level_error.reason != FEATURE_LEVEL:  # the level is about to be activated
        raise level_error
    error = refusal(jobs, level_error.message)
    error.details["reason"] = FEATURE_LEVEL
    raise error
