"""`scripts/chaos --archive`: the nodes archive to MinIO, and checkpoints of the run are restored and checked.

Workers move numbered messages between two queues. Each transaction writes one number to a queue and to a topic,
and a reader copies that topic to a queue before it commits its offset. All topics of the run are tiered, and
another reader replays that one.
"""

from __future__ import annotations

import itertools
import json
import os
import signal
import sys
from contextlib import suppress
from functools import partial

import trio

import plait
import plait.blocking
from plait.broker_process import BrokerProcess
from tests.chaos.boxes import children
from tests.chaos.faults import DOWN_S_MAX, Kind
from tests.chaos.reservations import NotNow
from tests.integration.backup.minio import Minio

TOKENS, RESTORES, PAUSE_S = 20, 20, 0.05
LEFT, RIGHT, DEBITS, CREDITS, COPIES = (
    f"archived-{name}" for name in ("left", "right", "debits", "credits", "copies")
)


class ArchiveLoad:
    def __init__(self, folder, fleet):
        self._folder, self._fleet = folder, fleet
        self.minio = Minio(folder / "minio")
        self.kinds = [
            Kind("kill the archiver", self._kill_archiver, 12),
            Kind("kill the store", self._kill_store, 10, True),
        ]
        self._numbers = itertools.count()
        self._committed, self._replays = [], 0
        self._committed_before = {}
        """By checkpoint: how many commits were confirmed before it began."""
        os.environ.update(self.minio.variables)
        fleet.extra_flags += ["--archive", self.minio.url, "--archive-interval", "2s"]

    async def run(self, task_status):
        async with plait.connect(self._fleet.addresses) as client, trio.open_nursery() as nursery:
            await (await client.queue(LEFT)).publish_many(list(map(str, range(TOKENS))))
            for name in (RIGHT, DEBITS, COPIES):
                await client.queue(name)
            await client.topic(CREDITS, retention_ms=None)
            moves = partial(self._move, LEFT, RIGHT), partial(self._move, RIGHT, LEFT)
            for work in (*moves, self._commit, self._copy, self._watch, self._tier, self._replay):
                nursery.start_soon(self._repeat, work, client)
            task_status.started(nursery.cancel_scope)

    async def _repeat(self, work, client):
        while True:
            try:
                await work(client)
            except* plait.PlaitError:
                self._fleet.events.reached("an archived client retried")
            await trio.sleep(PAUSE_S)

    async def _move(self, source, target, client):
        source, target = await client.queue(source), await client.queue(target)
        async with source.consume(prefetch=1) as consumer:
            async for message in consumer:
                await target.publish(message.value)
                await message.ack()
                await trio.sleep(PAUSE_S)

    async def _commit(self, client):
        targets = await client.queue(DEBITS), await client.topic(CREDITS)
        for number in self._numbers:
            async with client.transaction("archived") as transaction:
                for target in targets:
                    await transaction.publish(target, str(number))
            self._committed.append(number)
            await trio.sleep(PAUSE_S)

    async def _copy(self, client):
        copies = await client.queue(COPIES)
        async with (await client.topic(CREDITS)).subscribe("copier", from_="beginning") as reader:
            async for message in reader:
                await copies.publish(message.value)
                await reader.commit()

    async def _tier(self, client):
        for each in await client.list("topic"):
            if each.settings["cleanup"] == "delete" and not each.settings.get("local_retention_ms"):
                await client.change(each.name, local_retention_ms=1)
        await trio.sleep(2)

    async def _replay(self, client):
        committed, (partition,) = (
            self._committed[:-1],
            (await client.describe(CREDITS)).details["partitions_detail"],
        )
        async with (await client.topic(CREDITS)).read(to_end=True) as reader:
            found = [int(each.value) async for each in reader]
        if found != sorted(set(found)) or (set(committed) - set(found)):
            self._fleet.events.violation(
                f"a replay is out of order, or lacks {sorted(set(committed) - set(found))}"
            )
        self._replays += bool(partition.get("local_start"))
        await trio.sleep(3)

    async def _watch(self, client):
        """The next checkpoint may have begun, and the one after it has not. The nodes' clocks are no guide."""
        committed = len(self._committed)
        names = (each.name for each in self.minio.folder.glob("data/bucket/*/*/checkpoints/*"))
        self._committed_before[max(map(int, names), default=0) + 2] = committed
        await trio.sleep(0.5)

    async def _kill_archiver(self, fleet, random):
        brokers = [pid for box in fleet.members if box.is_up for pid in (box.pid, *children(box.pid))]
        for pid in (child for each in brokers for child in children(each)):
            with suppress(OSError):
                if b"plait.tools.backup.archive.child" in await trio.Path(f"/proc/{pid}/cmdline").read_bytes():
                    os.kill(pid, signal.SIGKILL)
                    return
        raise NotNow

    async def _kill_store(self, fleet, random):
        self.minio.kill()
        await trio.sleep(random.uniform(0, DOWN_S_MAX))
        self.minio.start()

    async def check(self):
        """Restore checkpoints from all of the run, each into a new broker."""
        events = self._fleet.events
        listed = json.loads(await _command("backup", self.minio.url, "--list", "--json"))
        numbers = [each["checkpoint"] for each in listed if each["checkpoint"] in self._committed_before]
        if not (numbers and self._replays):
            events.violation("no checkpoint was written, or no archived record was read")
            return
        chosen = sorted({numbers[at * (len(numbers) - 1) // (RESTORES - 1)] for at in range(RESTORES)})
        for number in chosen:
            with BrokerProcess(self._folder / f"restored-{number}") as broker:
                await _command("restore", self.minio.url, "--checkpoint", str(number), "--server", broker.address)
                for problem, values in (
                    await trio.to_thread.run_sync(self._judge, broker.address, number)
                ).items():
                    if values:
                        events.violation(f"checkpoint {number} {problem}: {sorted(values)[:10]}")
        events.say(f"replayed a tiered topic {self._replays} times")
        events.say(
            f"restored {len(chosen)} of {len(listed)} checkpoints, with up to {len(self._committed)} commits"
        )

    def _judge(self, address, number):
        with plait.blocking.connect(address) as client:
            found = {name: set() for name in (LEFT, RIGHT, DEBITS, COPIES)}
            for name, values in found.items():
                queue = client.queue(name)
                while messages := queue.receive(1_000, wait_s=0):
                    values.update(int(each.value) for each in messages)
            topic = client.topic(CREDITS)
            credits = {each.offset: int(each.value) for each in topic.read(to_end=True)}
            topic.publish("after the restore")
            with topic.subscribe("copier", from_="beginning") as reader:
                position = next(iter(reader)).offset
        return {
            "lacks moved messages": set(range(TOKENS)) - found[LEFT] - found[RIGHT],
            "splits transactions": found[DEBITS] ^ set(credits.values()),
            "lacks confirmed commits": set(self._committed[: self._committed_before[number]]) - found[DEBITS],
            "skips records by an offset": {v for offset, v in credits.items() if offset < position}
            - found[COPIES],
        }


async def _command(*arguments):
    return (await trio.run_process([sys.executable, "-m", "plait", *arguments], capture_stdout=True)).stdout
