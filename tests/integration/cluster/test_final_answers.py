"""A node that may be outdated gives no answer that a client takes as final. All times are simulated."""

import pytest
import trio

from cluster.auth.principal import Principal
from cluster.model.account_commands import EnableAuthentication
from node.broker import (
    ANONYMOUS,
    BindingInfo,
    BrokerSession,
    ConsumerOptions,
    Grant,
    ReceiveOptions,
    through_failover,
)
from node.rpc.partition import ReleaseLeasesRpc
from plait.wire.errors import InUse, NotLeader, OutcomeUnknown, Overloaded, PermissionDenied
from plait.wire.passwords import hash_password
from tests.integration.nodes import Inbox, batch_of
from tests.integration.simulated_cluster import HOSTS, simulate
from tests.sim.cluster.gateways.workload import ACKNOWLEDGED
from tests.sim.pauses import Gate


def receive(broker, wait_ms=0):
    return broker.receiver.receive("jobs", "", ReceiveOptions("request", 0, 1, 0, wait_ms, "c"))


def publish(broker):
    return broker.publisher.publish("jobs", 0, batch_of(b"job"), "c")


def attach(broker, exclusive=False):
    options = ConsumerOptions(1, 0, "c", exclusive=exclusive)
    return broker.consumers.attach("jobs", "", options, Inbox())


def paused_leader(scenario, **settings):
    """Run `scenario(old, other, replace, wake)`. `replace` pauses the old leader until another one leads."""

    async def run(world):
        gate = Gate()
        gate.install()
        await world.nodes[1].broker.admin.create("queue", "jobs", settings).wait()
        await trio.sleep(3)
        old = world.leader("jobs")

        async def replace():
            gate.pause(HOSTS[old])
            await trio.sleep(3)

        try:
            await scenario(world.nodes[old], world.nodes[old % 3 + 1], replace, gate.resume_all)
        finally:
            gate.resume_all()

    simulate(0, run)


def test_a_woken_leader_does_not_report_an_empty_queue():
    async def scenario(old, other, replace, wake):
        await replace()
        await publish(other.broker).wait()
        asked = receive(old.broker)
        wake()
        assert (await asked.wait()).runs

    paused_leader(scenario)


def test_a_woken_leader_does_not_report_a_full_queue():
    async def scenario(old, other, replace, wake):
        await publish(old.broker).wait()
        with pytest.raises(Overloaded):
            await publish(old.broker).wait()
        await replace()
        assert await other.broker.queues.purge("jobs").wait() == 1
        asked = publish(old.broker)
        wake()
        assert (await asked.wait()).base_offset == 1

    paused_leader(scenario, max_backlog_records=1, overflow="refuse")


def test_a_woken_leader_does_not_report_a_consumer_that_has_left():
    async def scenario(old, other, replace, wake):
        attachment = await attach(other.broker, exclusive=True).wait()
        with pytest.raises(InUse):
            await attach(old.broker).wait()
        await replace()
        await attachment.detach(cancelled=True).wait()
        asked = attach(old.broker)
        wake()
        await asked.wait()

    paused_leader(scenario)


def test_a_woken_node_does_not_report_a_bound_key_as_unroutable():
    async def scenario(old, other, replace, wake):
        session = BrokerSession(old.broker, ANONYMOUS, "")
        assert await session.exchanges.publish("amq.direct", "key", b"job", [], "c").wait() == 0
        await replace()
        await other.broker.exchanges.bind("", BindingInfo("amq.direct", "jobs", routing_key="key"), "c").wait()
        asked = session.exchanges.publish("amq.direct", "key", b"job", [], "c", flow=ACKNOWLEDGED)
        wake()
        assert await asked.wait() == 1

    paused_leader(scenario)


def test_a_leader_without_a_majority_does_not_confirm_a_release():
    async def scenario(world):
        await world.nodes[1].broker.admin.create("queue", "jobs", {}).wait()
        await trio.sleep(3)
        old = world.nodes[world.leader("jobs")]
        world.cut_off(old.node_id)
        with pytest.raises(NotLeader):
            await old.broker.queues._rpc.call(
                old.metadata.catalogue.topic("jobs").groups[0], ReleaseLeasesRpc(["gone"])
            ).wait()

    simulate(0, scenario)


@pytest.mark.parametrize("node_id", HOSTS)
def test_a_woken_node_denies_nothing_before_it_has_caught_up(node_id):
    async def scenario(world):
        gate, admin = Gate(), world.nodes[node_id % 3 + 1].broker
        gate.install()
        password = hash_password("secret", bytes(16))
        await admin.auth.enable(EnableAuthentication(password, bytes(32), False, 0))
        await admin.users.put("kim", None, password, []).wait()
        await admin.admin.create("queue", "jobs", {}).wait()
        await trio.sleep(10)
        node = world.nodes[node_id]
        session = BrokerSession(node.broker, Principal("kim"), "")
        with pytest.raises(PermissionDenied):
            publish(session)
        gate.pause(HOSTS[node_id])
        await trio.sleep(3)
        await admin.permissions.grant("kim", Grant("", (), ["jobs"], ())).wait()
        gate.resume_all()
        with trio.fail_after(2):
            await through_failover(node.clock, lambda: publish(session).wait())
            with pytest.raises(PermissionDenied):
                await through_failover(node.clock, lambda: receive(session).wait())

    simulate(0, scenario)


@pytest.mark.parametrize("has_majority", [True, False])
def test_a_request_waits_through_a_catalogue_election_only_with_a_majority(has_majority):
    async def scenario(world):
        await trio.sleep(3)
        leader = world.nodes[1].metadata.leader
        broker = world.nodes[leader % 3 + 1 if has_majority else leader].broker
        world.cut_off(leader)
        declaring = broker.topology.through_election(lambda: broker.admin.create("queue", "jobs", {}).wait())
        with trio.fail_after(5):
            if has_majority:
                assert (await declaring).name == "jobs"
            else:
                with pytest.raises(OutcomeUnknown):
                    await declaring

    simulate(0, scenario)
