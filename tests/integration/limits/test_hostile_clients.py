"""One abusive client cannot exhaust resources that other clients need."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import trio

from gateways.common.limits import WRITE_BUFFER_BYTES_HIGH
from node.broker import Broker
from node.broker.transactions import TransactionKey
from node.coordinator.group_coordinator import Coordinator
from node.coordinator.registry import coordinator_groups
from node.node import Node
from plait.wire.batch import BatchLimits, encode_batch
from plait.wire.filters import Filter
from plait.wire.native import responses
from plait.wire.native.requests import core
from replication.machine.interface import run_steps
from replication.runtime.promise import Promise
from tests.integration.limits.native_bad_input_helpers import expect, served_broker
from tests.integration.nodes import running_node


def coordinators(node: Node) -> list[Coordinator]:
    found = [node.replicas.coordinators.get(group) for group in coordinator_groups(node.metadata.catalogue)]
    return [each for each in found if each is not None]


async def test_empty_offset_commits_leave_no_state(tmp_path: Path) -> None:
    """Every replica would keep each commit until the transaction ends, and no limit counts them."""
    async with running_node(tmp_path) as node:
        broker = node.broker
        await broker.admin.create("topic", "events", {}).wait()
        begun = await broker.transactions.begin("mine", 60_000).wait()
        key = TransactionKey("mine", *begun)
        for sought in range(20):
            await broker.transactions.commit(key, "billing", "", 0, "events", [], sought).wait()
        assert not any(run_steps(each.state.transactions.staged.snapshot())[1] for each in coordinators(node))


def fetch_matching(broker: Broker) -> Promise[Any]:
    def fetch(offset: int, wait_ms: int) -> Promise[Any]:
        return broker.reader.fetch("events", 0, offset, 1_000, wait_ms)

    return broker.subscriptions.fetch(fetch, Filter(pattern="eu"), 0, 1_000, 60_000)


def fetches_waiting(node: Node) -> int:
    events = node.metadata.catalogue.topic("events")
    assert events is not None
    partition = node.replicas.partition_of(events.groups[0])
    assert partition is not None
    return sum(not request.promise.abandoned for _, _, request in partition.fetches._waiting)


def positions_waiting(node: Node) -> int:
    return sum(len(each.seek_watchers._waiting) for each in coordinators(node))


@pytest.mark.parametrize(
    ("ask", "count"),
    [
        (fetch_matching, fetches_waiting),
        (lambda broker: broker.subscriptions.position("events", "billing", 0, 60_000), positions_waiting),
    ],
)
async def test_pending_requests_of_disconnected_clients_free_their_capacity(
    ask: Callable[[Broker], Promise[Any]], count: Callable[[Node], int], tmp_path: Path
) -> None:
    """Otherwise a client could block all others by reconnecting and filling its request quota each time."""
    async with running_node(tmp_path) as node:
        await node.broker.admin.create("topic", "events", {}).wait()
        waiting = [ask(node.broker) for _ in range(3)]
        with trio.fail_after(20):
            while count(node) < 3:  # noqa: ASYNC110
                await trio.sleep(0.01)
            for each in waiting:
                each.abandon()
            while count(node):  # noqa: ASYNC110
                await trio.sleep(0.01)


@pytest.mark.verify
async def test_many_consumers_whose_client_does_not_read_take_little_memory(tmp_path: Path) -> None:
    async with served_broker(tmp_path, BatchLimits()) as broker:
        publisher, batch = await broker.client(), encode_batch([b"x" * 100_000] * 10, 1_000)
        await expect(publisher, core.Create("queue", "jobs", {}, correlation=2))
        for number in range(40):
            await expect(publisher, core.Publish("jobs", 0, correlation=3 + number), payload=batch)
        silent = await broker.client()
        session = list(broker.gateway._connections.values())[-1]._session
        assert session is not None
        await silent.send(*[core.Consume(tag, "jobs", "", 1_000, 0, correlation=2 + tag) for tag in range(40)])
        while not session.write_buffer.full:  # noqa: ASYNC110
            await trio.sleep(0.01)
        await broker.check_health()
        assert session.write_buffer.size_bytes < 2 * WRITE_BUFFER_BYTES_HIGH


@pytest.mark.verify
async def test_many_fetches_whose_client_does_not_read_take_little_memory(tmp_path: Path) -> None:
    """All fetches are sent before the first response, and each returns at least one batch."""
    limits, count = BatchLimits(max_record_bytes=150_000, max_batch_bytes=200_000), 200
    async with served_broker(tmp_path, limits, fetch_in_flight_bytes=2_000_000) as broker:
        publisher, batch = await broker.client(), encode_batch([b"x" * 150_000], 1_000)
        await expect(publisher, core.Create("topic", "events", {}, correlation=2))
        for number in range(count):
            await expect(publisher, core.Publish("events", 0, correlation=3 + number), payload=batch)
        silent = await broker.client()
        session = list(broker.gateway._connections.values())[-1]._session
        assert session is not None
        await silent.send(
            *[core.Fetch("events", 0, offset, 1, 1_000, correlation=2 + offset) for offset in range(count)]
        )
        while not session.write_buffer.full:  # noqa: ASYNC110
            await trio.sleep(0.01)
        await broker.check_health()
        assert session.write_buffer.size_bytes < WRITE_BUFFER_BYTES_HIGH + 2_000_000
        heard = [await silent.hear() for _ in range(count)]
        assert sorted(each.correlation for each in heard if isinstance(each, responses.Ok)) == list(
            range(2, 2 + count)
        )
        assert all(len(each.payload) == len(batch) for each in heard if isinstance(each, responses.Ok))
