"""Runs the operations of plait/wire/mirror/operations.py (`Broker.mirrors`).

One *run* of a mirror first *claims* each name in the cluster's metadata, and gets an epoch that fences earlier
runs. A topic that it copies into is *locked* against other publishers until the mirror *finishes*.

`visibility.wait` waits until the other connected nodes have applied a change too. A lookup with `kind=""` accepts
both queues and topics.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, TypeVar

from msgspec import msgpack

from cluster.catalogue.topics import Topic
from cluster.model.commands import ChangeMirrors
from cluster.model.mirror_commands import ApproveFinish, RecordCopiedGroups
from cluster.model.topic_settings import QueueSettings
from node.broker.mirror_descriptions import describe_local, describe_vhost, queue_rules
from node.broker.overview.collector import Gateway
from node.broker.publisher import Publisher
from node.broker.service import BrokerContext, BrokerService, spawned
from node.metadata.visibility import CatalogueVisibility
from node.rpc.base import Rpc
from node.rpc.mirrors import ClaimMirrorRpc, CopyPageRpc, DescribeMirrorRpc, FinishMirrorRpc, PlanReturnRpc
from plait.wire.backup.operations import Operation
from plait.wire.batch import iterate, read_header
from plait.wire.errors import BadRequest, InUse, Overloaded, PlaitError
from plait.wire.mirror import operations as ops
from plait.wire.mirror.registry import Advance, Change, Claim
from replication.runtime.pacing import paced
from replication.runtime.promise import Promise, rejected

T = TypeVar("T")

CALLS_MAX = 256
"""The most requests to partitions that one claim or finish has in flight."""
FULL_QUEUE_WAIT_MS = 200
"""How long a mirrored batch waits under backpressure before the mirror is told that it failed."""


class MirrorOperations(BrokerService):
    def __init__(
        self,
        context: BrokerContext,
        publisher: Publisher,
        visibility: CatalogueVisibility,
        gateways: Mapping[str, Gateway],
    ) -> None:
        super().__init__(context)
        self._publisher = publisher
        self._visibility = visibility
        self._gateways = gateways

    @spawned("mirror")
    async def run(self, operation: Operation[Any]) -> bytes:
        """Run one operation, and return its result as MessagePack."""
        await self._metadata.read_barrier()
        result: object = None
        match operation:
            case ops.DescribeSite(user):
                result = self._describe_site(user)
            case ops.ListLocal():
                topics = paced(self._clock, list(self._catalogue.topics()))
                describe = partial(describe_local, self._catalogue, self._metadata.outages)
                result = [describe(topic) async for topic in topics if not topic.internal]
            case ops.DescribeHost(namespace):
                result = describe_vhost(self._catalogue, namespace)
            case ops.ListMirrors(known_version):
                result = self._list(known_version)
            case ops.Inspect(name):
                result = await self._inspect(self._resolver.find(name, kind=""))
            case ops.ReadOffsets(name):
                result = await self._offsets_in(self._resolver.find(name, kind=""))
            case ops.ClaimName(claim):
                result = await self._claim(claim)
            case ops.Update(change):
                await self._submit(change)
            case ops.Approve(names, request_id):
                await self._metadata.submit(ApproveFinish(names, request_id, self._clock.wall_ms()))
                result = True
            case ops.NoteGroups(run, groups):
                if sum(map(len, groups.values())) > ops.GROUPS_MAX:
                    raise BadRequest(f"a note has at most {ops.GROUPS_MAX} groups; nothing was stored")
                await self._metadata.submit(RecordCopiedGroups(run, groups, self._clock.wall_ms()))
            case ops.ReadGroups(names):
                result = {name: self._catalogue.mirror_notes.groups.get(name, {}) for name in names}
            case ops.Finish(epochs):
                await self._finish(epochs)
            case ops.CopyRecords(pages):
                calls = [self._call(page.name, page.partition, CopyPageRpc(page)) for page in pages]
                result = [await _failure(call) for call in calls]
            case ops.PlanReturn(steps):
                calls = [self._call(step.name, step.partition, PlanReturnRpc(step)) for step in steps]
                result = [await _failure(call) for call in calls]
            case ops.AddMessages(name, run, batch):
                self._catalogue.mirrors.check_run(name, run)
                result = await _failure(self._add_messages(name, batch))
        return msgpack.encode(result)

    def _describe_site(self, user: str) -> ops.Site:
        return ops.Site(
            cluster_id=self._catalogue.cluster_id,
            ports={protocol: gateway.address[1] for protocol, gateway in self._gateways.items()},
            max_record_bytes=self._limits.max_record_bytes,
            max_batch_bytes=self._limits.max_batch_bytes,
            virtual_hosts={vhost.amqp_name: vhost.namespace for vhost in self._catalogue.definitions.vhosts.all()},
            user_namespace=self._catalogue.accounts.principal(user).namespace,
            protocol_version=ops.PROTOCOL_VERSION,
        )

    def _list(self, known_version: int) -> ops.Listing:
        if known_version == self._catalogue.version:
            return ops.Listing(known_version, None)  # the caller's list is still current
        mirrors = self._catalogue.mirrors
        now_ms = self._clock.wall_ms()
        names = list(mirrors.names.values())
        return ops.Listing(
            self._catalogue.version,
            names,
            mirrors.stopped_runs(now_ms),
            mirrors.outages(),
            mirrors.describe(now_ms),
            mirrors.problems(),
            self._catalogue.mirror_notes.approvals,
        )

    async def _inspect(self, topic: Topic) -> list[ops.PartitionStatus]:
        return await self._call_all([(group, DescribeMirrorRpc()) for group in topic.groups])

    async def _claim(self, claim: Claim) -> ops.Claimed:
        topic = self._resolver.find(claim.name, kind="")
        if topic.is_loading or self._catalogue.is_restoring:
            raise InUse(f"{claim.name} is being restored from a backup; wait for `plait restore`")
        self._catalogue.mirrors.check_route(claim)
        must_lock = topic.kind == "topic" and claim.route.direction == "from"  # from the other broker into Plait
        if must_lock:
            # Refuse a topic with records that no mirror has copied, before any of its partitions is locked.
            partitions = await self._inspect(topic)
            if any(status.end != status.copied_end for status in partitions):
                raise ops.used_error(claim.name)
        await self._submit(claim)
        epoch = self._catalogue.mirrors.check_run(claim.name, claim.run).epoch
        await self._visibility.wait()
        if topic.kind == "queue":
            return ops.Claimed(epoch, [])  # only a topic's partitions record the claim
        request = ClaimMirrorRpc(epoch, must_lock)
        return ops.Claimed(epoch, await self._call_all([(group, request) for group in topic.groups]))

    async def _finish(self, epochs: dict[str, int]) -> None:
        """End the claims on queues and topics, and unlock the topics. `epochs` has each claim's epoch, by name."""
        # The claims are in the stage "opening" while the partitions are being unlocked, and then "finished".
        await self._submit(Advance(epochs, "opening"))
        calls: list[tuple[int, Rpc[None]]] = []
        for name, epoch in epochs.items():
            topic = self._resolver.find(name, kind="")
            if topic.kind == "topic":
                calls += [(group, FinishMirrorRpc(epoch)) for group in topic.groups]
        await self._call_all(calls)
        await self._visibility.wait()
        await self._submit(Advance(epochs, "finished"))

    @spawned("mirror/add")
    async def _add_messages(self, name: str, batch: bytes) -> None:
        queue = self._resolver.find(name, kind="")
        if isinstance(queue.settings, QueueSettings):
            await self._check_room(queue, queue.settings, batch)
        await self._publisher.publish(
            name, partition=0, batch=batch, client="mirror", wait_ms=FULL_QUEUE_WAIT_MS
        ).wait()

    async def _check_room(self, queue: Topic, settings: QueueSettings, batch: bytes) -> None:
        """Raise Overloaded if a queue would make room for a batch by removing other messages."""
        rules = queue_rules(self._catalogue, settings)
        if not rules.drops_when_full or (rules.max_messages is None and rules.max_bytes is None):
            return
        status = await self._rpc.call(queue.groups[0], DescribeMirrorRpc()).wait()
        size_bytes = len(batch)
        if settings.rules.max_length_bytes is not None:  # RabbitMQ's limit counts only the bodies
            size_bytes = sum(len(record.value or b"") for record in iterate(batch))
        if rules.max_messages is not None and status.messages + read_header(batch).count > rules.max_messages:
            raise Overloaded(f"{queue.name} is full, with a limit of {rules.max_messages:,} messages")
        if rules.max_bytes is not None and status.size_bytes + size_bytes > rules.max_bytes:
            raise Overloaded(f"{queue.name} is full, with a limit of {rules.max_bytes:,} bytes")

    async def _submit(self, change: Change) -> None:
        await self._metadata.submit(ChangeMirrors(msgpack.encode(change), self._clock.wall_ms()))

    async def _call_all(self, requests: Sequence[tuple[int, Rpc[T]]]) -> list[T]:
        results = []
        for start in range(0, len(requests), CALLS_MAX):
            calls = [self._rpc.call(group, request) for group, request in requests[start : start + CALLS_MAX]]
            results += [await call.wait() for call in calls]
        return results

    def _call(self, name: str, partition: int, request: Rpc[None]) -> Promise[None]:
        try:
            return self._rpc.call(self._resolver.raft_group(name, partition, kind=""), request)
        except PlaitError as error:
            return rejected(error)


async def _failure(call: Promise[Any]) -> ops.Failure | None:
    """Wait for a call, and return its error, or None if it succeeded."""
    try:
        await call.wait()
    except PlaitError as error:
        return ops.Failure(error.code, error.message)
    return None
