"""What clients notice while a queue's scaled priorities become exact. All times are simulated."""

from contextlib import ExitStack

import pytest
import trio

from node.broker import ReceiveOptions
from node.migrations import priorities as migration
from plait.wire.batch import BatchBuilder
from plait.wire.queue_arguments import parse_declaration
from tests.integration.simulated_cluster import simulate
from tests.scaled_priorities import priority_headers, scaling_priorities, start_migration, without_migration


class Upgrade:
    """A queue that behaves as in an old release until `migrate`. Its scan waits for `may_read`."""

    def __init__(self, monkeypatch, old_release):
        self.old_release, self.reads, self.may_read = old_release, 0, trio.Event()
        read = migration._read_batches

        async def read_later(log, offset):
            self.reads += 1
            await self.may_read.wait()
            return await read(log, offset)

        monkeypatch.setattr(migration, "_read_batches", read_later)

    async def declare(self, world, arguments=None, **more):
        arguments = {"x-max-priority": 255, **(arguments or {})}
        settings = parse_declaration("jobs", "/", arguments, durable=True, auto_delete=False).settings()
        await world.nodes[1].broker.admin.create("queue", "jobs", settings | more).wait()
        await trio.sleep(3)
        self.world, self.broker = world, world.nodes[world.leader("jobs") % 3 + 1].broker

    async def migrate(self):
        self.old_release.close()
        for node in self.world.nodes.values():
            start_migration(node)
        await trio.sleep(1)

    async def publish(self, *priorities, size_bytes=1):
        for priority in priorities:
            builder = BatchBuilder()
            builder.append(b"x" * size_bytes, headers=priority_headers(priority), timestamp_ms=1_000)
            await self.broker.publisher.publish("jobs", 0, builder.build(), "c").wait()

    def get(self, request_id):
        return self.broker.receiver.receive("jobs", "", ReceiveOptions(request_id, 0, 1, 0, 0, "c", hold=True))

    async def offsets(self, count):
        return [(await self.get(f"get {n}").wait()).runs[0][0].run.first_offset for n in range(count)]


@pytest.fixture
def upgrade(monkeypatch):
    with ExitStack() as old_release:
        old_release.enter_context(without_migration())
        yield Upgrade(monkeypatch, old_release)


@pytest.mark.parametrize("partitions", [1, 2])
def test_only_deliveries_wait_and_basic_get_outlasts_every_timeout(upgrade, partitions):
    upgrade.old_release.enter_context(scaling_priorities())

    async def scenario(world):
        await upgrade.declare(world, partitions=partitions)
        await upgrade.publish(255, 20, 25, 3)  # stored as 9, 0, 0, 0
        held = await upgrade.get("before").wait()
        await upgrade.migrate()
        waiting = upgrade.get("during")
        await upgrade.publish(22)
        await held.settle_until_applied(0, "ack", [(held.runs[0][0].lease_id, 0, 0)]).wait()
        await trio.sleep(30)
        assert (upgrade.reads, waiting.done) == (1, False)
        upgrade.may_read.set()
        received = await waiting.wait()
        assert (received.runs[0][0].run.first_offset, received.ready) == (2, 3)
        assert await upgrade.offsets(3) == [4, 1, 3]

    simulate(0, scenario)


def test_length_limit_evicts_by_exact_priorities(upgrade):
    upgrade.old_release.enter_context(scaling_priorities())

    async def scenario(world):
        await upgrade.declare(world, {"x-max-length": 2})
        await upgrade.publish(25, 3)
        await upgrade.migrate()
        await upgrade.publish(10)
        upgrade.may_read.set()
        await trio.sleep(1)
        assert await upgrade.offsets(2) == [2, 1]

    simulate(0, scenario)


@pytest.mark.parametrize(("messages", "reads_max"), [(0, 0), (40, 2)])
def test_backlog_from_level_7_is_not_read(upgrade, monkeypatch, messages, reads_max):
    for name in ("READ_BYTES", "NEWER_BYTES_MAX"):
        monkeypatch.setattr(migration, name, 1_000)

    async def scenario(world):
        await upgrade.declare(world)
        await upgrade.publish(*range(messages), size_bytes=500)
        upgrade.may_read.set()
        await upgrade.migrate()
        states = [each.state for node in world.nodes.values() for each in node.replicas.all_partitions()]
        assert [state.has_exact_priorities for state in states] == [True] * 3
        assert upgrade.reads <= reads_max

    simulate(0, scenario)
