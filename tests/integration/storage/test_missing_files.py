"""A single broker with any one file missing, truncated or zeroed serves every message or reports the damage."""

from __future__ import annotations

import shutil
from contextlib import suppress
from pathlib import Path

import pytest
import trio

from node.metadata import identity
from node.node import Node
from plait.wire.errors import StorageDamaged
from replication.runtime.real import real_environment
from replication.storage.store import LOCK, StorageFailed
from tests.integration.nodes import consume
from tests.integration.single_node.node_helpers import read_all
from tests.integration.storage.missing_files_helpers import FAULTS, SETTINGS, VALUES, contents, fill
from tests.sampling import sampled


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


@pytest.mark.verify
@pytest.mark.parametrize("fault", sampled(FAULTS, quick=["missing", "zeroed"]))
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
