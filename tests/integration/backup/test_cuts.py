"""Races that random faults rarely produce. Each also runs without its safeguard, which must then be missed."""

from itertools import count

import pytest
import trio

from node.broker.backup.cuts import Cuts, _leader_of
from node.broker.backup.local_cuts import LocalCuts, Replica, Report
from plait.wire.errors import Unavailable
from replication.runtime.promise import Promise
from tests.integration.backup.simulated_archive import Site
from tests.integration.simulated_cluster import simulate
from tests.sim.cluster.gateways.archives import restored_values


@pytest.mark.parametrize(("delay_s", "pauses"), [(0.07, True), (0.5, True), (0.07, False)])
def test_message_that_moves_while_a_node_waits_for_the_cut_is_kept(monkeypatch, delay_s, pauses):
    serve, began = Cuts._serve, trio.Event()

    def delayed(cuts, node, head, payload):
        async def later():
            began.set()
            if not pauses:
                cuts._local._gate.open(head[1])
            await trio.sleep(delay_s)
            return await serve(cuts, node, head, payload).wait()

        is_first = head[0] == "begin" and head[1].endswith(".0")
        return cuts._spawn("later", later()) if is_first else serve(cuts, node, head, payload)

    async def scenario(world):
        async with world.client(1) as client, trio.open_nursery() as nursery:
            queues = {name: await client.queue(name, replicas=1) for name in "abc"}
            await trio.sleep(5)
            target, source, _ = sorted(queues, key=world.leader)
            await queues[source].publish("x")
            (message,) = await queues[source].receive()

            async def move():
                await began.wait()
                await queues[target].publish("x")
                await message.ack()

            nursery.start_soon(move)
            backup = await Site(client).write()
            assert any([await restored_values(backup, name) for name in queues]) == pauses

    monkeypatch.setattr(Cuts, "_serve", delayed)
    simulate(0, scenario)


@pytest.mark.parametrize("knows_outcomes", [True, False])
def test_commit_that_only_one_partition_has_applied_is_whole(monkeypatch, knows_outcomes):
    async def scenario(world):
        async with world.client() as client:
            site, queues = Site(client), [await client.queue(name) for name in "ab"]
            await trio.sleep(5)
            for node in world.nodes.values():
                registry, reached = node.replicas.coordinators, node.metadata.catalogue.topic("a").groups

                def send(group, *marker, send=registry.send_marker, reached=reached):
                    return send(group, *marker) if group in reached else Promise()

                registry.send_marker = send
            async with client.transaction("t") as transaction:
                for queue in queues:
                    await transaction.publish(queue, "x")
                await site.write(1)  # "b" applies nothing after this checkpoint
            backup = await site.write()
            assert [await restored_values(backup, name) for name in "ab"] == [["x"], ["x"] * knows_outcomes]

    if not knows_outcomes:
        monkeypatch.setattr(LocalCuts, "committed", lambda _: [])
    simulate(0, scenario)


@pytest.mark.parametrize(("terms", "leader"), [((5, 5), 1), ((5, 6), 1), ((6, 6), 0), ((6,), 0), ((), 0)])
def test_leader_counts_only_if_a_majority_has_its_term(terms, leader):
    replicas = [Replica(5, True, [[1, 2, 3]]), *(Replica(term, True) for term in terms)]
    assert _leader_of(9, {node: Report(0, {9: each}) for node, each in enumerate(replicas, 1)}) == leader


def test_unavailable_partition_keeps_its_last_state_only_if_that_is_allowed():
    async def scenario(world):
        async with world.client(1) as client:
            site, queues = Site(client), {name: await client.queue(name, replicas=1) for name in "abc"}
            await trio.sleep(5)
            here, _, lost = sorted(queues, key=world.leader)
            await queues[lost].publish("old")
            await site.write()
            for name in here, lost:
                await queues[name].publish("new")
            world.cut_off(3)
            with pytest.raises(Unavailable, match=f"partition 0 of '{lost}' .down: node 3"):
                await site.write()
            site.archiver = site.new_archiver(skip_unavailable=True)
            backup = await site.write()
            assert [each.name for each in backup.checkpoint.omitted] == [lost]
            assert [await restored_values(backup, name) for name in (here, lost)] == [["new"], ["old"]]

    simulate(0, scenario)


@pytest.mark.verify
def test_cuts_are_whole_while_queues_come_and_go():
    async def scenario(world):
        async def hand_on():
            for number in count():
                old, new = [await client.queue(f"q{each}") for each in (number, number + 1)]
                await new.publish("x")
                await old.delete()

        async with world.client() as client, trio.open_nursery() as nursery:
            site = Site(client)
            await (await client.queue("q0")).publish("x")
            await trio.sleep(5)
            nursery.start_soon(hand_on)
            for _ in range(15):
                backup = await site.write(site.random.uniform(0, 0.01))
                assert any([await restored_values(backup, name) for name in backup.topics])
            nursery.cancel_scope.cancel()

    simulate(0, scenario)
