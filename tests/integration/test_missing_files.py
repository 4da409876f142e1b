"""A single broker with any one file missing, truncated or zeroed serves every message or reports the damage."""

from __future__ import annotations

import shutil
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest
import trio

from node.metadata import identity
from node.node import Node, NodeSettings
from plait.wire.errors import StorageDamaged
from replication.runtime.real import real_environment
from replication.storage.store import LOCK, StorageFailed, StorageSettings
from tests.integration.nodes import batch_of, consume, crashing_node, running_node
from tests.integration.test_node import read_all
from tests.sampling import sampled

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


async def serve(folder: Path) -> str:
    """Start a broker and check that it serves every message. Return its storage error, or "" if it had none."""
    report = ""
    async with trio.open_nursery() as nursery:
        environment = real_environment(str(folder), nursery)
        try:
            node = await Node.open(environment, SETTINGS)
            assert await read_all(node.broker, "events") == VALUES, folder
            inbox, _ = await consume(node.broker, "jobs")
            await inbox.wait_for(len(VALUES))
            if inbox.error is not None:
                raise inbox.error
            assert inbox.values == VALUES, folder
        except (StorageDamaged, StorageFailed) as error:
            report = str(error)
        nursery.cancel_scope.cancel()
    with suppress(KeyError):  # a refused directory is already unlocked
        environment.disk.unlock(LOCK)
    return report


def contents(folder: Path) -> dict[str, bytes]:
    return {str(path.relative_to(folder)): path.read_bytes() for path in folder.rglob("*") if path.is_file()}


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("stop", sampled(["clean", "kill"], ["kill"]))
async def test_damaged_file_is_reported_until_it_is_restored(tmp_path: Path, stop: str, fault: str) -> None:
    await fill(tmp_path / "data", stop)
    reported = set()
    for name, content in contents(tmp_path / "data").items():
        folder = tmp_path / name.replace("/", "-")
        shutil.copytree(tmp_path / "data", folder)
        FAULTS[fault](folder / name)
        if report := await serve(folder):
            reported.add(Path(name).suffix)
            assert name in report
            assert await serve(folder), f"a restart hid the damage in {name}"
            (folder / name).write_bytes(content)
            assert await serve(folder) == "", name
    # A truncated snapshot file may still have all states and the first copy of its directory.
    assert {".wal", ".seg"} <= reported <= {".wal", ".seg", ".snap"}


async def test_newer_identity_format_is_refused_untouched(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(identity, "_FORMAT", 99)
        await fill(tmp_path, "clean")
    before = contents(tmp_path)
    assert "format 99" in await serve(tmp_path)
    assert contents(tmp_path) == before
