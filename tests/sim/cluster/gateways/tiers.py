"""Readers of tiered topics, beside competing archivers and a store that is slow, fails and damages downloads."""

from contextlib import suppress
from copy import copy
from functools import partial

import trio
from msgspec.structs import replace

from node.broker.consume.receive_types import ReceiveOptions
from node.delivery.lease_owners import COUNTED_REQUEST
from node.partition.retention.topic_retention import RELEASE_INTERVAL_MS
from plait.tools.backup.archive.archiver import Archiver
from plait.tools.backup.archive.errors import Damaged
from plait.tools.backup.archive.reader import StoredBlobs, archives_in
from plait.tools.backup.restore.loader import Loader
from plait.wire.backup.operations import DropTopic
from plait.wire.batch import iterate, iterate_run
from plait.wire.errors import AlreadyExists, OffsetOutOfRange, Unavailable
from replication.storage.ranges import overlaps
from tests.sim.cluster.gateways.archives import SETTINGS, Archives, restored_values
from tests.sim.cluster.gateways.kafka_transactions import TOPICS
from tests.sim.cluster.gateways.workload import ACKNOWLEDGED, surely
from tests.sim.object_store import SimStore

KEPT, TRIMMED, SUBSCRIPTION = "kept", "trimmed", "late"


class Tiers(Archives):
    restored = KEPT
    archive_settings = replace(SETTINGS, is_node=True)

    def __init__(self, world) -> None:
        super().__init__(world)
        for name in KEPT, TRIMMED:
            self.declare(name, {"retention_ms": 10**12}, is_queue=False).on_record = lambda offset: None
        for name in KEPT, TRIMMED, *TOPICS:
            self.settings[name] |= self.random.choice([{"local_retention_ms": 100}, {"local_retention_bytes": 1}])
        self.objects = StoredBlobs(SETTINGS.url, b"", lambda _: SimStore(self._objects, self.random, damage=0.1))
        self._delivered = set()

    async def prepare(self, broker) -> None:
        await broker.subscriptions.subscribe(KEPT, SUBSCRIPTION, {}).wait()

    def _programs(self):
        return self._publish, self._archive, self._restore, self._sample, self._receive_late, self._trim

    def _store(self, random):
        return SimStore(self._objects, random, failures=0.005, damage=0.01)

    async def _publish(self, client) -> None:
        await client.route([KEPT, TRIMMED], client.next_value(), [], ACKNOWLEDGED).wait()
        await trio.sleep(0.1)

    async def _trim(self, client) -> None:
        await trio.sleep(client.random.uniform(0, 5))
        state = self.logs[TRIMMED].state
        before = client.random.randint(state.start_offset, state.next_offset)
        if state.start_offset < before < state.tier.end:
            self.reached("tier trimmed")
        await client.broker.logs.delete_records(TRIMMED, 0, before).wait()

    async def _sample(self, client) -> None:
        await trio.sleep(0.1)
        name = client.random.choice([KEPT, TRIMMED, *TOPICS])
        offset = client.random.randint(0, len(self.logs[name].values))
        with suppress(OffsetOutOfRange):
            await self._read(client, name, offset, client.random.choice([1, 5_000]), client.random.random() < 0.5)

    async def _read(self, client, name, offset, max_bytes, nearest=False):
        log = self.logs.get(name, self.logs[KEPT])
        is_archived = offset < log.state.tier.end
        try:
            fetched = await client.broker.reader.fetch(name, 0, offset, max_bytes, 0, nearest).wait()
        except Unavailable as error:
            if error.reason == "archive":
                self.reached("download failed")
                if "/packs/" not in error.message:
                    self.broken(f"the error names no object: {error.message}")
            raise
        found = [
            (e.offset, bytes(e.value)) for batch in fetched.batches for e in iterate(batch) if e.offset >= offset
        ]
        offsets = (each for each in range(offset, fetched.next_offset) if each not in self._aborted.get(name, ()))
        if found != [(each, log.values[each]) for each in offsets]:
            self.broken(f"{name}: a read from {offset} to {fetched.next_offset} gave {found}")
        if is_archived and found:
            self.reached("archived record read")
        return fetched.next_offset

    async def _receive_late(self, client) -> None:
        await trio.sleep(client.random.uniform(0, 2))
        await self._receive(client, 3)

    async def _receive(self, client, count) -> None:
        broker, request_id, log = (
            client.broker,
            f"{COUNTED_REQUEST}{client.random.getrandbits(64):x}",
            self.logs[KEPT],
        )
        options = ReceiveOptions(request_id, 0, count, 2_000, 200, client.name, False, False, False)
        received, items = await broker.receiver.receive(KEPT, SUBSCRIPTION, options).wait(), []
        for leased in received.runs.get(0, []):
            for record in iterate_run(leased.run):
                if bytes(record.value) != log.values[record.offset]:
                    self.broken(f"record {record.offset} was delivered as {bytes(record.value)!r}")
                if record.offset < log.state.tier.end:
                    self.reached("archived record leased")
                self._delivered.add(record.offset)
                items.append((leased.lease_id, record.offset, record.offset))
        if items:
            topic = broker.cluster_id, received.topic_id
            await broker.receiver.settle(KEPT, SUBSCRIPTION, topic, 0, "delete", 0, items).wait()

    async def _load(self, client, name) -> None:
        """Each attempt decides anew whether to leave the tiered records in the archive."""
        cluster, backup = self._cluster(client), copy(self._copies[name])
        (backup._archive,) = await archives_in(SimStore(self._objects), b"")
        try:
            await self._load_from(cluster, backup, name)
        except Damaged:
            if not await backup.has_expired():
                raise
            source = Loader(cluster, backup, "single").source_of(KEPT)
            await cluster.run(DropTopic(name, source))
            self._copies.pop(name, None)
            self._abandoned[client.life.box.name] += 1

    async def _load_from(self, cluster, backup, name) -> None:
        await backup.share_tiers(cluster)
        loader = Loader(cluster, backup, "single", {KEPT: name})
        with suppress(AlreadyExists):  # an earlier attempt has finished
            await loader.put_entry(backup.topics[KEPT])
            await loader.put_messages(loader.sections)
            await loader.finish(pause_expiry=False)
            if backup._tiers_stay_in_archive and backup.partitions[KEPT, 0].spans:
                self.reached("tier restored")

    async def finish(self, client) -> None:
        await super().finish(client)
        archiver = Archiver(self._cluster(client), SimStore(self._objects), self.archive_settings, client.random)
        for _ in range(3):  # every earlier checkpoint expires
            await surely(client, archiver.write)
            await trio.sleep(SETTINGS.keep_ms / 2_000)
        await self._check_archive()
        spans = {name: (log.state.start_offset, len(log.values)) for name, log in self.logs.items()}
        spans |= {name: (0, len(await restored_values(backup, KEPT))) for name, backup in self._copies.items()}
        for name, (offset, end) in spans.items():
            while offset < end:
                offset = await surely(client, partial(self._read, client, name, offset, 1 << 20))
        while len(self._delivered) < len(self.logs[KEPT].values):
            await surely(client, partial(self._receive, client, 100))
        await trio.sleep(2 * RELEASE_INTERVAL_MS / 1_000)
        for life in self._world.lives():
            for group, each in life.node.replicas._by_group.items():
                if life.node.groups.is_being_copied(group):  # a killed archiver's cut lasts for a minute
                    continue
                if each.state.tier.spans and (
                    each.log.live is None or overlaps(each.log.live, 0, each.state.tier.end - 1)
                ):
                    self.broken(f"{life.box.name} keeps archived records of {each.name} on its disk")
