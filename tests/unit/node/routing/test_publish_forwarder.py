"""Publishes to a locally led partition while a batch is being validated in a thread."""

from __future__ import annotations

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, TypeVar, cast

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from cluster.admission.limits import NodePressure
from cluster.catalogue.machine import Catalogue
from cluster.model.features import FEATURES
from cluster.model.topic_settings import QueueSettings
from node.broker.publisher import Publisher
from node.broker.resolver import NameResolver
from node.broker.service import BrokerContext
from node.metadata.service import Metadata
from node.partition.mailbox import Published
from node.raft_groups.leader_cache import LeaderCache
from node.raft_groups.registry import GroupRegistry
from node.records import validation
from node.records.decompress import INLINE_BYTES_MAX
from node.records.validation import BatchValidator
from node.replicas import Replicas
from node.routing.messages import ForwardPublish
from node.routing.partitioner import Partitioner
from node.routing.publish_forwarder import PublishForwarder
from node.routing.rpc_server import RpcServer
from node.state.forward_dedup import incarnation_of
from plait.wire.batch import BatchBuilder, BatchLimits, read_header
from plait.wire.errors import BadRequest, NotLeader
from replication.machine.interface import Role, RoleChange
from replication.peers.channels import Response
from replication.peers.peers import Peers
from replication.runtime.poller import Poller
from replication.runtime.promise import Promise
from replication.runtime.real import RealTasks
from tests.unit.node.partition.settings_barrier_helpers import Queue

T = TypeVar("T")


class SlowTasks(RealTasks):
    """Holds offloaded work until the test releases it."""

    def __init__(self, nursery: trio.Nursery) -> None:
        super().__init__(nursery, Poller(nursery))
        self.may_go_on = trio.Event()

    async def offload(self, thread_queue: str, work: Callable[[], T]) -> T:
        await self.may_go_on.wait()
        return work()


class Node:
    """A node that leads a queue's only partition."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self.queue = Queue(QueueSettings())
        self.tasks = SlowTasks(nursery)
        context = self.queue.partition._context
        context.validator = self.validator = BatchValidator(self.tasks)
        groups = cast(GroupRegistry, SimpleNamespace(node_id=1))
        self.replicas = Replicas(groups, context, Catalogue())
        self.replicas._by_group[1] = self.queue.partition
        leaders = LeaderCache(
            1,
            self.replicas.group,
            lambda group: [1],
            SimpleNamespace(is_offline=lambda group: False, name_of=str, lost_majority=lambda group: ""),
        )
        peers, incarnation = cast(Peers, None), incarnation_of(1, 1)
        self.forwarder = PublishForwarder(
            self.queue.scheduler,
            leaders,
            self.replicas,
            lambda group: False,
            peers,
            incarnation,
            NodePressure(),
        )

    def publish(self, value: bytes, priority: str = "", compression: str = "gzip") -> Promise[Published]:
        """Publish one message. A large one is decompressed in a thread."""
        batch = batch_of(value, priority, compression)
        return self.forwarder.publish(1, "orders/0", batch, read_header(batch), "client")

    def follow(self) -> None:
        """Step down as leader."""
        self.queue.group.term += 1
        self.queue.partition.role_changed(RoleChange(self.queue.group.term, Role.FOLLOWER, ready=False))

    async def settle(self) -> None:
        """Run ready actors and timers for a few simulated seconds."""
        for _ in range(5):
            await wait_all_tasks_blocked()
            self.queue.now_ms += 1_000
            self.queue.scheduler._fire_alarms()
            while self.queue.scheduler._ready:
                self.queue.scheduler._ready.popleft().drain()
            self.queue.commit()


def batch_of(value: bytes, priority: str = "", compression: str = "gzip") -> bytes:
    builder = BatchBuilder(compression=compression)
    builder.append(value, headers=[("plait.priority", priority.encode())] if priority else [], timestamp_ms=1)
    return builder.build()


LARGE = b"x" * 4 * INLINE_BYTES_MAX


async def test_batch_that_needs_no_check_does_not_overtake(nursery: trio.Nursery) -> None:
    node = Node(nursery)
    promises = [node.publish(LARGE), node.publish(b"after it", compression="none")]
    node.tasks.may_go_on.set()
    await node.settle()
    assert [promise.result().base_offset for promise in promises] == [0, 1]


async def test_publish_without_consumers_takes_one_turn(nursery: trio.Nursery) -> None:
    node = Node(nursery)
    node.publish(b"x", compression="none")
    node.queue.turn()
    assert (len(node.queue.group.proposed), node.queue.partition.mailbox_size) == (1, 0)


async def test_local_publishes_stay_ordered_across_a_term_change(nursery: trio.Nursery) -> None:
    node = Node(nursery)
    large = node.publish(LARGE)
    node.follow()
    node.queue.lead()
    small = node.publish(b"behind it")
    node.tasks.may_go_on.set()
    await node.settle()
    assert [promise.result().base_offset for promise in (large, small)] == [0, 1]


async def test_forwarded_publishes_stay_ordered_across_a_term_change(nursery: trio.Nursery) -> None:
    node = Node(nursery)
    peers = cast(Peers, SimpleNamespace(serve=lambda channel, handler: None, on_node=[]))
    server, term = RpcServer(peers, node.replicas, lambda group: False), node.queue.group.term

    def ask(place: int, value: bytes) -> Promise[Response]:
        head = [ForwardPublish.TAG, 1, term, incarnation_of(2, 1), 1 + place, 1, place, "client", 1_000]
        return server._serve(2, head, memoryview(batch_of(value)))

    large = ask(0, LARGE)
    node.follow()
    small = ask(1, b"behind it")
    node.queue.lead()
    node.tasks.may_go_on.set()
    await node.settle()
    assert [type(answer.error) for answer in (large, small)] == [NotLeader, NotLeader], "both are sent again"


async def test_retry_of_a_stored_publish_succeeds_when_the_validator_is_full(
    nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The batch is already stored, so an error would make the client publish it twice."""
    node = Node(nursery)
    node.tasks.may_go_on.set()
    large = node.publish(LARGE)
    await wait_all_tasks_blocked()
    node.queue.turn()
    (entry,) = node.queue.group.proposed
    monkeypatch.setattr(validation, "QUEUED_BYTES_MAX", 1)
    node.tasks.may_go_on = trio.Event()
    node.validator.validate("another", 1, 0, lambda _: None)
    node.follow()
    node.queue.partition.apply([entry])
    node.queue.group.proposed.clear()
    node.queue.lead()
    await node.settle()
    assert large.result().base_offset == 0
    assert node.queue.partition.state.next_offset == 1


async def test_publish_is_dropped_if_the_client_disconnects_during_validation(nursery: trio.Nursery) -> None:
    """The client may already have resent the batch, and later ones, through another node."""
    node = Node(nursery)
    topic = node.queue.partition.topic
    catalogue = SimpleNamespace(topic=lambda name: topic, features=FEATURES)
    metadata = SimpleNamespace(
        cluster_id="", node_id=1, incarnation=1, catalogue=catalogue, resolve=catalogue.topic
    )
    resolver = NameResolver(cast(Metadata, metadata), node.tasks)
    unused = cast(Any, None)
    context = BrokerContext(
        cast(Metadata, metadata), resolver, unused, node.replicas, unused, node.tasks, unused, BatchLimits()
    )
    publisher = Publisher(context, node.forwarder, Partitioner(1))
    promises = [publisher.publish("orders", 0, batch_of(LARGE), "client") for _ in range(2)]
    await wait_all_tasks_blocked()
    publisher.client_gone("client")
    for promise in promises:
        promise.abandon()
    node.tasks.may_go_on.set()
    await node.settle()
    assert not node.forwarder._queues


async def test_long_run_of_rejected_publishes_all_get_errors(nursery: trio.Nursery) -> None:
    node = Node(nursery)
    node.follow()
    promises = [node.publish(b"x", priority="none") for _ in range(500)]
    node.queue.turn()
    node.queue.lead()
    await node.settle()
    assert {type(promise.error) for promise in promises} == {BadRequest}
