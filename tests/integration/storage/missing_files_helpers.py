"""What test_missing_files.py shares with other tests."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from node.node import NodeSettings
from replication.storage.store import StorageSettings
from tests.integration.nodes import batch_of, crashing_node, running_node

SETTINGS = NodeSettings(storage=StorageSettings(wal_file_bytes=256 << 10, ballast_bytes=4096))
VALUES = [(b"%d " % number).ljust(20_000, b"x") for number in range(14)]
FAULTS: dict[str, Callable[[Path], object]] = {
    "missing": Path.unlink,
    "emptied": lambda path: path.write_bytes(b""),
    "truncated": lambda path: path.write_bytes((used := path.read_bytes().rstrip(b"\0"))[: len(used) // 2]),
    "zeroed": lambda path: path.write_bytes(bytes(path.stat().st_size)),
}


async def fill(folder: Path, stop: str) -> None:
    """Leave messages in segments and, by a restart, in two WAL files."""
    for values in (VALUES[:-2], VALUES[-2:]):
        async with (running_node if stop == "clean" else crashing_node)(folder, SETTINGS) as node:
            if first := values[0] == VALUES[0]:
                await node.broker.admin.create("queue", "jobs", {}).wait()
                await node.broker.admin.create("topic", "events", {}).wait()
            for value in values:
                for name in ("jobs", "events"):
                    await node.broker.publisher.publish(name, 0, batch_of(value), "c").wait()
            if first:
                await node.store.flush()


def contents(folder: Path) -> dict[str, bytes]:
    return {str(path.relative_to(folder)): path.read_bytes() for path in folder.rglob("*") if path.is_file()}
