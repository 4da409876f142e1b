"""A single node in the test's event loop, with a real disk and clock."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import trio

from node.broker import Broker, ConsumerOptions
from node.broker.consume.attachment import Attachment
from node.dispatch.consumer import LeasedRun
from node.node import Node, NodeSettings
from plait.wire.batch import BatchBuilder, encode_batch, iterate_run
from plait.wire.errors import PlaitError
from replication.runtime.real import real_environment
from replication.storage.store import LOCK


@asynccontextmanager
async def running_node(folder: Path, settings: NodeSettings | None = None) -> AsyncIterator[Node]:
    """Run a node and close it gracefully on exit."""
    async with trio.open_nursery() as nursery:
        node = await Node.open(real_environment(str(folder), nursery), settings)
        yield node
        await node.close()
        nursery.cancel_scope.cancel()


@asynccontextmanager
async def crashing_node(folder: Path, settings: NodeSettings | None = None) -> AsyncIterator[Node]:
    """Run a node and simulate a crash on exit."""
    async with trio.open_nursery() as nursery:
        environment = real_environment(str(folder), nursery)
        yield await Node.open(environment, settings)
        nursery.cancel_scope.cancel()
    environment.disk.unlock(LOCK)


def batch_of(*values: bytes, compression: str = "none") -> bytes:
    """A batch without a producer."""
    return encode_batch(values, 1_000, compression=compression)


def idempotent(producer: tuple[int, int], sequence: int, *values: bytes) -> bytes:
    """A batch of an idempotent producer."""
    builder = BatchBuilder(producer_id=producer[0], producer_epoch=producer[1], base_sequence=sequence)
    for value in values:
        builder.append(value, timestamp_ms=1_000)
    return builder.build()


class Inbox:
    """A consumer that collects its deliveries."""

    def __init__(self) -> None:
        self.items: list[tuple[int, int, int, int, bytes]] = []  # partition, lease id, offset, deliveries, value
        self.error: PlaitError | None = None
        self._arrived = trio.Event()

    def deliver(self, partition: int, runs: list[LeasedRun]) -> None:
        for leased in runs:
            for record in iterate_run(leased.run):
                assert record.value is not None
                self.items.append(
                    (partition, leased.lease_id, record.offset, leased.deliveries, bytes(record.value))
                )
        self._arrived.set()

    def on_closed(self, error: PlaitError) -> None:
        self.error = error
        self._arrived.set()

    async def wait_for(self, count: int) -> None:
        """Wait until `count` records have arrived or the consumer is closed."""
        with trio.fail_after(60):
            while len(self.items) < count and self.error is None:
                self._arrived = trio.Event()
                await self._arrived.wait()

    @property
    def values(self) -> list[bytes]:
        return [item[4] for item in self.items]


async def consume(broker: Broker, name: str, prefetch: int = 100, lease_ms: int = 0) -> tuple[Inbox, Attachment]:
    """A consumer of a queue."""
    inbox = Inbox()
    options = ConsumerOptions(prefetch, lease_ms, "test")
    attachment = await broker.consumers.attach(name, "", options, inbox).wait()
    return inbox, attachment


def disk_bytes(folder: Path) -> int:
    """Return the size of the log files, tolerating concurrent deletion."""
    found = 0
    for file in (folder / "segments").iterdir():
        with suppress(FileNotFoundError):
            found += file.stat().st_size
    return found
