"""Competing archivers and restores, beside transactions and workers that move messages between two queues."""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from functools import partial

import trio
from msgspec import msgpack

from node.broker.consume.receive_types import ReceiveOptions
from node.delivery.lease_owners import COUNTED_REQUEST
from node.records.entries import KIND_BATCH, batch_of
from node.records.export_pages import decode_page
from node.redis_strings.operations import set_operation
from node.state.commands import imports
from node.state.commands.table import apply_command
from node.state.machine import PartitionState
from plait.tools.backup.archive.archiver import Archiver
from plait.tools.backup.archive.errors import Damaged
from plait.tools.backup.archive.reader import archives_in
from plait.tools.backup.archive.settings import ArchiveSettings
from plait.tools.backup.restore.loader import Loader, advance
from plait.tools.backup.restore.sources import ArchivedBackup
from plait.tools.backup.restore.standby import trim_operations
from plait.wire.backup.operations import Cluster, DescribeImports, TakeCut, decode_operation
from plait.wire.batch import iterate, iterate_run
from plait.wire.errors import AlreadyExists, PlaitError
from replication.machine.interface import Entry
from tests.sim.cluster.gateways.kafka_transactions import TOPICS, KafkaTransactions
from tests.sim.cluster.gateways.workload import ACKNOWLEDGED, surely
from tests.sim.object_store import Objects, SimStore

QUEUES = ["left", "right"]
TOKENS = 8
SETTINGS = ArchiveSettings("s3://simulated", b"", 300, 3_000)


class Archives(KafkaTransactions):
    restored = QUEUES[0]
    archive_settings = SETTINGS

    def __init__(self, world) -> None:
        super().__init__(world)
        for name in QUEUES:
            self.declare(name, {}).on_record = lambda offset: None
        for name in TOPICS:
            self.settings[name]["retention_ms"] = None  # clocks jump by more than the default
        self._objects = Objects()
        self._confirmed = set()
        self._confirmed_before = {}  # by the time of a cut
        self._copies = {}  # the backup from which each copy of a queue is being restored
        self._abandoned = Counter()  # by node, the copies whose checkpoints have expired

    async def run(self, client) -> None:
        async with trio.open_nursery() as nursery:
            for work in self._programs():
                nursery.start_soon(self._repeat, client, work)
            await super().run(client)
            nursery.cancel_scope.cancel()

    def _programs(self):
        moves = partial(self._move, *QUEUES), partial(self._move, *QUEUES[::-1])
        return self._mint, self._archive, self._restore, *moves

    def _store(self, random):
        return SimStore(self._objects, random)

    async def _repeat(self, client, work) -> None:
        while not self.healed.is_set():
            with suppress(PlaitError):
                await work(client)
            await client.think()

    async def _mint(self, client) -> None:
        """Publish a message, and then name it in a string, which must never be saved without it."""
        if len(self._confirmed) < TOKENS:
            await client.route(QUEUES[:1], token := client.next_value(), [], ACKNOWLEDGED).wait()
            self._confirmed.add(token.decode())
        token = client.random.choice(sorted(self._confirmed))
        await client.broker.strings.run(
            [set_operation(token, token.encode() * client.random.choice((1, 200)), None)]
        )
        await trio.sleep(0.5)

    async def _move(self, source, target, client) -> None:
        broker, request_id = client.broker, f"{COUNTED_REQUEST}{client.random.getrandbits(64):x}"
        options = ReceiveOptions(request_id, 0, 1, 2_000, 200, client.name, False, False, False)
        received = await broker.receiver.receive(source, "", options).wait()
        for leased in received.runs.get(0, []):
            for record in iterate_run(leased.run):
                await client.route([target], bytes(record.value), [], ACKNOWLEDGED).wait()
                queue, item = (
                    (broker.cluster_id, received.topic_id),
                    (leased.lease_id, record.offset, record.offset),
                )
                await broker.receiver.settle(source, "", queue, 0, "delete", 0, [item]).wait()

    def _cluster(self, client) -> Cluster:
        async def send(encoded):
            if not isinstance(operation := decode_operation(encoded), TakeCut):
                return await client.broker.archive.run(operation).wait()
            committed = (each.writes for each in self._ledger.transactions if each.committed)
            confirmed = self._confirmed.union(*committed)
            result = await client.broker.archive.run(operation).wait()
            time_ms = msgpack.decode(result)["time_ms"]
            self._confirmed_before[time_ms] = confirmed & self._confirmed_before.get(time_ms, confirmed)
            return result

        return Cluster(send)

    async def _archive(self, client) -> None:
        """Follow until another node's archiver fences this one."""
        await trio.sleep(client.random.uniform(0, 4))
        archiver = Archiver(
            self._cluster(client), self._store(client.random), self.archive_settings, client.random
        )
        archiver.on_checkpoint = lambda _: client.broker.tasks.spawn("check", self._check_archive)
        await archiver.follow()

    async def _backups(self):
        """Return the oldest and the newest checkpoint, of a copy of the store."""
        (archive,) = await archives_in(SimStore(Objects(self._objects)), b"")
        numbers = await archive.numbers()
        return [await ArchivedBackup.open(archive, await archive.checkpoint(n)) for n in (numbers[0], numbers[-1])]

    async def _check_archive(self) -> None:
        try:
            oldest, newest = await self._backups()
            await oldest.verify()
            await self._check(newest)
        except Damaged as error:
            self.broken(f"a kept checkpoint cannot be read: {error.message}")

    async def _check(self, backup) -> None:
        self.reached("checkpoint checked")
        name, found = f"checkpoint {backup.checkpoint.number}", Counter()
        for each in (*QUEUES, *TOPICS):
            found.update(await restored_values(backup, each))
        found.update(each.group for each in await backup.offsets())
        if lost := self._confirmed_before[backup.checkpoint.time_ms] - found.keys():
            self.broken(f"{name} lacks {sorted(lost)}, which were confirmed before it")
        for each in self._ledger.transactions:
            if {found[value] for value in each.writes} not in (set(), {0}, {int(each.committed is not False)}):
                self.broken(f"{name} has a split or aborted transaction: {[(v, found[v]) for v in each.writes]}")
        async for string in backup.strings():
            if not found[string.name] or string.value.replace(string.name.encode(), b""):
                self.broken(f"{name} has the string {string.name!r} without its message, or with another value")

    async def _restore(self, client) -> None:
        await trio.sleep(client.random.uniform(0, 6))
        node = client.life.box.name
        if (name := f"copy-{node}" + "-next" * self._abandoned[node]) not in self._copies:
            self._copies[name] = (await self._backups())[1]
        await self._load(client, name)

    async def _load(self, client, name) -> None:
        """Load a queue's messages as a standby does, and then its snapshot."""
        cluster, backup, names = self._cluster(client), self._copies[name], {self.restored: name}
        loader = Loader(cluster, backup, "single", names)
        with suppress(AlreadyExists):  # an earlier attempt has finished
            await loader.put_entry(backup.topics[self.restored])
            with suppress(PlaitError):  # an earlier attempt has sent the snapshot's size
                await Loader(cluster, backup, "standby", names).put_messages(loader.sections)
                for section in loader.sections:
                    saved = backup.partitions[section.name, section.partition]
                    for operation in await trim_operations(backup, saved, name):
                        await cluster.run(operation)
            await loader.put_messages(loader.sections)
            for status in await cluster.run(DescribeImports(name)):
                if status.export_id and status.origin != backup.origin:
                    self.broken(f"{name} was imported from {backup.origin}, but remembers {status.origin}")
            await loader.finish(pause_expiry=True)
        await advance(cluster, "resumed", [name])

    async def finish(self, client) -> None:
        await super().finish(client)
        for name in list(self._copies):
            await surely(client, partial(self._load, client, name))
        await surely(
            client,
            Archiver(self._cluster(client), SimStore(self._objects), self.archive_settings, client.random).write,
        )
        await self._check_archive()
        _, last = await self._backups()
        for name, backup in self._copies.items():
            self.reached("queue restored")
            if await restored_values(last, name) != await restored_values(backup, self.restored):
                self.broken(f"{name} differs from the queue in checkpoint {backup.checkpoint.number}")


async def restored_values(backup, name):
    """Apply a partition's import to an empty state, and return the values that a consumer would get."""
    state, values = PartitionState(backup.topics[name].type == "queue"), {}
    for section in (each for each in backup.manifest.partitions if each.name == name):
        plan = backup.plan(section)
        apply_command(state, 0, 0, imports.begin(plan.export_id, plan.snapshot_bytes))
        async for encoded in backup.pages(section, plan, 0):
            for each in (page := decode_page(encoded)).batches:
                state.apply(Entry(0, 0, KIND_BATCH, each.base_offset, each.record_count, each.payload))
                values |= {
                    record.offset: bytes(record.value).decode() for record in iterate(batch_of(each.payload))
                }
            apply_command(state, 0, 0, imports.add_chunk(page.chunk))
        apply_command(state, 0, 0, imports.finish())
    live = (offset for first, last in state.live_entries() for offset in range(first, last + 1))
    return [values[offset] for offset in live if offset not in state.transactions.aborted]
