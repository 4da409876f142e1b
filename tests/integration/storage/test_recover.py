"""`plait recover` on damaged single brokers, lagging survivors and clusters of five."""

from __future__ import annotations

import shutil
from contextlib import asynccontextmanager
from dataclasses import replace
from itertools import count
from pathlib import Path

import pytest
import trio

import plait
from cluster.catalogue.machine import Catalogue
from gateways.native.server import NativeGateway
from node.node import Node
from node.recovery import rebuild
from plait.wire.recovery import RecoveryFailed
from replication.runtime.real import RealDisk, real_environment
from replication.storage.store import StorageFailed
from tests.integration.clusters import free_port, running_cluster, until
from tests.integration.fleets import running_fleet
from tests.integration.nodes import batch_of, consume, running_node
from tests.integration.single_node.node_helpers import read_all
from tests.integration.storage.missing_files_helpers import FAULTS, SETTINGS, VALUES, contents, fill
from tests.integration.storage.recover_helpers import corrupt, run_recover
from tests.sampling import sampled


def topics(outcome):
    return {each.name: each for each in outcome.report.topics}


@asynccontextmanager
async def serving(folder: Path, coordinators: int | None = None):
    async with trio.open_nursery() as nursery:
        environment = real_environment(str(folder), nursery)
        node = await Node.open(environment, replace(SETTINGS, coordinators=coordinators))
        gateway = NativeGateway(environment, node.broker, "127.0.0.1", port := free_port())
        await gateway.start()
        nursery.start_soon(gateway.run)
        with trio.fail_after(60):
            async with plait.connect(f"127.0.0.1:{port}") as client:
                yield node, client
        await node.close()
        nursery.cancel_scope.cancel()


async def take(consumer, number: int) -> list[bytes]:
    values = []
    async with consumer:
        async for message in consumer:
            values.append(message.value)
            await message.ack()
            if len(values) == number:
                break
    return values


async def read(client, name: str) -> list[bytes]:
    async with (await client.topic(name)).read(from_="beginning", to_end=True) as reader:
        return [message.value async for message in reader]


def newest(folder: Path, pattern: str) -> Path:
    return max(folder.glob(pattern))


@pytest.mark.verify
@pytest.mark.parametrize("fault", sampled(list(FAULTS), ["zeroed"]))
async def test_salvage_serves_what_it_reports_and_keeps_the_damaged_file(tmp_path: Path, fault: str) -> None:
    await fill(tmp_path / "data", "kill")
    salvaged = set()
    for name in contents(tmp_path / "data"):
        if Path(name).suffix not in (".wal", ".seg", ".snap"):
            continue
        folder = shutil.copytree(tmp_path / "data", tmp_path / name.replace("/", "-"))
        FAULTS[fault](folder / name)
        before = contents(folder)
        await run_recover(folder, dry_run=True)
        assert contents(folder) == before
        outcome = await run_recover(folder)
        if outcome.needed:
            salvaged.add(Path(name).suffix)
            assert any(name in line for line in outcome.report.damage)
            assert contents(outcome.archive).get(name) == before.get(name)
        assert len(outcome.report.topics) == 2, name
        async with running_node(folder, SETTINGS) as node:
            for topic in outcome.report.topics:
                await node.broker.publisher.publish(topic.name, 0, batch_of(b"new"), "c").wait()
                if topic.kind == "topic":
                    values = await read_all(node.broker, topic.name)
                else:
                    inbox, _ = await consume(node.broker, topic.name)
                    await inbox.wait_for(topic.messages + 1)
                    values = inbox.values
                assert values == [*(each for each in VALUES if each in values), b"new"], name
                assert len(values) == topic.messages + 1 > 1, name
                if topic.messages + topic.unreadable_messages < len(VALUES):
                    assert topic.unconfirmed_partitions or topic.damaged_partitions, name
                if not name.startswith("wal"):
                    assert topic.messages + topic.unreadable_messages == len(VALUES), name
        assert not (await run_recover(folder)).needed
    assert {".wal", ".seg"} <= salvaged


@pytest.mark.parametrize("flushed", sampled([False, True], [True]))
async def test_corrupt_messages_are_counted_and_the_rest_keep_their_offsets(tmp_path: Path, flushed: bool) -> None:
    async with serving(tmp_path) as (node, client):
        jobs, events = await client.queue("jobs"), await client.topic("events")
        failing = await client.queue("failing", dead_letter="later")
        async with events.subscribe("workers", shared=True):
            pass
        for value in (b"first", b"unlucky", b"last"):
            for target in (jobs, events, failing):
                await target.publish(value)
        async with failing.consume() as consumer:
            for _ in range(3):
                await (await anext(consumer)).reject()
        assert await take(jobs.consume(prefetch=1), 1) == [b"first"]
        if flushed:
            await node.store.log(0).snapshot_now()
    corrupt(tmp_path, b"unlucky")

    report = topics(await run_recover(tmp_path))
    assert {name: each.unreadable_messages for name, each in report.items()} == dict.fromkeys(report, 1)
    async with serving(tmp_path) as (_, client):
        jobs, events = await client.queue("jobs"), await client.topic("events")
        assert (await client.describe("jobs")).details["discarded"] == {"damaged": 1}
        assert await take(jobs.consume(), 1) == [b"last"]
        assert (await jobs.backlog()).records == 0
        async with events.read(from_="beginning", to_end=True) as reader:
            assert [(each.offset, each.value) async for each in reader] == [(0, b"first"), (2, b"last")]
        assert await take(events.subscribe("workers", shared=True), 2) == [b"first", b"last"]
        assert await take((await client.queue("later")).consume(), 2) == [b"first", b"last"]


@pytest.mark.parametrize("fault", [Path.unlink, lambda path: path.write_bytes(b"")], ids=["missing", "empty"])
async def test_lost_end_of_the_wal_is_reported_for_every_queue_and_topic(tmp_path: Path, fault) -> None:
    for names in (["jobs"], ["jobs", "newer"]):
        async with serving(tmp_path) as (_, client):
            for name in names:
                await (await client.queue(name)).publish(b"acknowledged")
    fault(newest(tmp_path, "wal/0*.wal"))
    report = (await run_recover(tmp_path, dry_run=True)).report
    assert [(each.name, each.messages, each.unconfirmed_partitions) for each in report.topics] == [
        ("jobs", 1, [0])
    ]
    assert any("are not listed, and are lost" in line for line in report.warnings)


async def test_missing_snapshot_is_the_only_file_reported_as_missing(tmp_path: Path) -> None:
    async with serving(tmp_path) as (node, client):
        for _ in range(3):
            await (await client.topic("events")).publish(b"kept")
            await node.store.log(0).snapshot_now()
    lost = newest(tmp_path, "snapshots/*.snap")
    lost.unlink()
    damage = (await run_recover(tmp_path, dry_run=True)).report.damage
    assert [line for line in damage if "is missing" in line] == [f"snapshots/{lost.name} is missing"]


async def test_lost_creation_does_not_give_a_topic_the_messages_of_another(tmp_path: Path) -> None:
    async with serving(tmp_path) as (_, client):
        for name in ("kept", "unlucky", "third"):
            await (await client.topic(name)).publish(name.upper().encode())
    corrupt(tmp_path, b"unlucky")
    report = topics(await run_recover(tmp_path))
    assert list(report) == ["kept", "recovered-10", "recovered-11"]
    async with serving(tmp_path) as (_, client):
        assert [await read(client, name) for name in report] == [[b"KEPT"], [b"UNLUCKY"], [b"THIRD"]]


@pytest.mark.parametrize("flushed", [False, True])
@pytest.mark.parametrize("coordinators", sampled([1, 3, 8, 20, 64], [3, 20]))
async def test_lost_catalogue_keeps_the_messages_with_any_number_of_coordinators(
    tmp_path: Path, monkeypatch, coordinators: int, flushed: bool
) -> None:
    async with serving(tmp_path, coordinators) as (node, client):
        await (await client.topic("single")).publish(b"only")
        events = await client.topic("events")
        for number in range(20):
            async with client.transaction(f"writer-{number}") as transaction:
                await transaction.publish(events, b"committed")
        if flushed:
            await node.store.log(0).snapshot_now()
    for name in ("node.a", "node.b"):
        (tmp_path / name).unlink()

    async def replay_nothing(source, stop_at_gap):
        return Catalogue()

    monkeypatch.setattr(rebuild, "replay_catalogue", replay_nothing)
    outcome = await run_recover(tmp_path)
    assert not [line for line in outcome.report.damage if "cannot be applied" in line]
    async with serving(tmp_path) as (_, client):
        assert (await client.cluster_status())["coordinators"] == coordinators
        assert await read(client, f"recovered-{coordinators + 1}") == [b"only"]
        events = await client.topic(f"recovered-{coordinators + 2}")
        async with client.transaction("writer-0") as transaction:
            await transaction.publish(events, b"new")
        assert await read(client, events.name) == [b"committed"] * 20 + [b"new"]


@pytest.mark.verify
async def test_crash_at_any_step_leaves_the_old_data_or_a_recovery_to_finish(tmp_path: Path, monkeypatch) -> None:
    await fill(tmp_path / "data", "kill")
    for name in ("node.a", "node.b"):
        (tmp_path / "data" / name).unlink()
    rename, interrupted = RealDisk.rename, 0
    for step in count():
        folder, calls = shutil.copytree(tmp_path / "data", tmp_path / str(step)), count()

        def failing(disk, source, target, calls=calls, step=step):
            if "spare" not in source and next(calls) == step:
                raise OSError("the power failed")
            rename(disk, source, target)

        with monkeypatch.context() as patch:
            patch.setattr(RealDisk, "rename", failing)
            try:
                await run_recover(folder)
                break
            except RecoveryFailed:
                pass
        if (folder / "recovering").exists():
            interrupted += 1
            async with trio.open_nursery() as nursery:
                with pytest.raises(StorageFailed, match="run it again"):
                    await Node.open(real_environment(str(folder), nursery), SETTINGS)
                nursery.cancel_scope.cancel()
        else:
            assert contents(folder).items() >= contents(tmp_path / "data").items()
        outcome = await run_recover(folder)
        assert contents(outcome.archive).items() <= contents(tmp_path / "data").items()
        async with running_node(folder, SETTINGS) as node:
            assert await read_all(node.broker, "events") == VALUES
    assert interrupted >= 10


async def test_directory_in_use_foreign_or_without_data_is_refused(tmp_path: Path) -> None:
    async with running_node(tmp_path / "one", SETTINGS), running_node(tmp_path / "two", SETTINGS):
        with pytest.raises(RecoveryFailed, match="is in use"):
            await run_recover(tmp_path / "one")
    with pytest.raises(RecoveryFailed, match="was given twice"):
        await run_recover(tmp_path / "one", tmp_path / "two" / ".." / "one")
    with pytest.raises(RecoveryFailed, match="only directories of one cluster"):
        await run_recover(tmp_path / "one", tmp_path / "two")
    with pytest.raises(RecoveryFailed, match="not a Plait data directory"):
        await run_recover(tmp_path / "typo")
    assert not (tmp_path / "typo").exists()


@pytest.mark.verify
async def test_partitions_that_are_missing_here_do_not_break_offsets_or_dead_letters(tmp_path: Path) -> None:
    async with running_cluster(tmp_path) as cluster, plait.connect(cluster.addresses) as client:
        dead = await client.queue("dead")
        names = [f"{kind}-{number}" for kind in ("events", "jobs") for number in range(3)]
        for name in names[:3]:
            events = await client.topic(name, replicas=1)
            await events.publish_many([b"1", b"2"])
            async with events.subscribe("readers", from_="beginning") as subscription:
                await anext(subscription), await anext(subscription)
                await subscription.commit()
        for name in names[3:]:
            jobs = await client.queue(name, replicas=1, dead_letter="dead")
            await jobs.publish(b"before")
            async with jobs.consume() as consumer:
                await (await anext(consumer)).reject()
        assert await take(dead.consume(), 3) == [b"before"] * 3
        await cluster.agreed("dead")
        for group in range(9):
            await until(lambda g=group: len({node.store.log(g).last_index for node in cluster.nodes}) == 1)
        catalogue = cluster.node(2).metadata.catalogue
        missing = [name for name in names if catalogue.assignment(catalogue.topic(name).groups[0]).nodes != [2]]
        for node_id in (2, 1, 3):
            await cluster.kill(node_id)

    outcome = await run_recover(tmp_path / "node-2")
    assert [name for name, each in topics(outcome).items() if each.missing_partitions] == missing
    assert [name for name, each in topics(outcome).items() if each.unconfirmed_partitions] == ["dead"]
    rewound = [(each.topic, each.committed, each.end) for each in outcome.report.rewound_offsets]
    assert rewound == [(name, 2, 0) for name in missing[:2]]
    async with serving(tmp_path / "node-2") as (_, client):
        for name in names[:3]:
            events = await client.topic(name)
            await events.publish(b"new")
            async with events.subscribe("readers") as subscription:
                assert (await anext(subscription)).value == b"new"
        for name in names[3:]:
            jobs = await client.queue(name)
            await jobs.publish(b"after")
            async with jobs.consume() as consumer:
                await (await anext(consumer)).reject()
        assert await take((await client.queue("dead")).consume(), 3) == [b"after"] * 3


@pytest.mark.verify
async def test_survivor_keeps_its_uncommitted_tail_and_merging_prefers_the_newer_log(tmp_path: Path) -> None:
    async with running_cluster(tmp_path) as cluster:
        await cluster.node(1).broker.admin.create("topic", "events", {}).wait()
        leader = await cluster.leader("events")
        lagging, other = (node.node_id for node in cluster.nodes if node is not leader)
        publish = leader.broker.publisher.publish
        await publish("events", 0, batch_of(b"everywhere"), "c").wait()
        await cluster.agreed("events")
        await cluster.kill(lagging)
        await publish("events", 0, batch_of(b"majority"), "c").wait()
        await cluster.kill(other)
        log = cluster.log(leader.node_id, "events")
        index = log.last_index
        publish("events", 0, batch_of(b"uncommitted"), "c")
        await until(lambda: log.last_index > index)
        await log.snapshot_now()
        await cluster.kill(leader.node_id)
    folder = tmp_path / f"node-{lagging}"
    alone = topics(await run_recover(folder, dry_run=True))["events"]
    assert (alone.messages, alone.unconfirmed_partitions) == (1, [0])
    merged = topics(await run_recover(folder, tmp_path / f"node-{leader.node_id}"))["events"]
    assert (merged.messages, merged.unconfirmed_partitions) == (3, [])
    async with running_node(folder) as node:
        assert await read_all(node.broker, "events") == [b"everywhere", b"majority", b"uncommitted"]


@pytest.mark.verify
async def test_learner_recovers_while_replicas_are_moving(tmp_path: Path) -> None:
    async with running_fleet(tmp_path) as fleet:
        first = await fleet.start(1)
        await first.broker.admin.create("topic", "events", {}).wait()
        await first.broker.publisher.publish("events", 0, batch_of(b"kept"), "c").wait()
        second = await fleet.start(2, join=1)
        await fleet.has_members(9, [1], [2])
        await until(lambda: second.replicas.partition_of(9).state.next_offset == 1)
        await fleet.start(3, join=1)
        await until(lambda: bool(second.metadata.catalogue.assignments.moving))
        for number in (2, 1, 3):
            await fleet.kill(number)
        outcome = await run_recover(fleet.machine(2).folder)
        assert outcome.report.removed_nodes == [1, 3]
        assert topics(outcome)["events"].unconfirmed_partitions == [0]
        assert await read_all((await fleet.start(2)).broker, "events") == [b"kept"]
        await fleet.start(4, join=2)
        await fleet.has_members(9, [2], [4])


@pytest.mark.verify
async def test_two_survivors_of_five_are_merged(tmp_path: Path) -> None:
    numbers = (1, 2, 3, 4, 5)
    async with running_fleet(tmp_path) as fleet:
        for machine in [fleet.begin(number, initial=numbers) for number in numbers]:
            await machine.opened.wait()
        node = fleet.node(1)
        names = [f"events-{number}" for number in range(10)]
        for name in names:
            await node.broker.admin.create("topic", name, {}).wait()
            await node.broker.publisher.publish(name, 0, batch_of(name.encode()), "c").wait()
        groups = {name: node.metadata.catalogue.topic(name).groups[0] for name in names}
        hosts = {name: set(node.metadata.catalogue.assignment(groups[name]).nodes) for name in names}
        await until(
            lambda: all(
                (each := fleet.node(number).replicas.partition_of(groups[name])) and each.state.next_offset
                for name in names
                for number in hosts[name]
            )
        )
        for number in numbers:
            await fleet.kill(number)
        own, other = fleet.machine(2).folder, fleet.machine(4).folder
        alone = await run_recover(own, dry_run=True)
        assert {name for name, each in topics(alone).items() if each.missing_partitions} == {
            name for name in names if 2 not in hosts[name]
        }
        assert any("store committed offsets" in line for line in alone.report.warnings)
        before = contents(other)
        await run_recover(own, other)
        assert contents(other) == before
        node = await fleet.start(2)
        assert any(hosts[name] & {2, 4} == {4} for name in names)
        for name in names:
            assert await read_all(node.broker, name) == [name.encode()] * bool(hosts[name] & {2, 4})
