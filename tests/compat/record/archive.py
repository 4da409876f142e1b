"""Save an encrypted archive together with the data directories of its source and of two standbys.

Prints what the release reads from them. The source is killed, and the standbys are some checkpoints behind it.
"""

import json
import sys
from pathlib import Path

from tests.compat import numbered
from tests.compat.archives import (
    Archive,
    last_checkpoint,
    wait_for_checkpoint,
    wait_until_archived,
    wait_until_tiered,
)
from tests.compat.outputs import metrics
from tests.compat.processes import RELEASES, Broker, Version, wait_until
from tests.compat.recorded import WRITTEN_AT_S, pack_data
from tests.compat.scenario import client_of

SMALL_WAL = {"storage_wal_file_bytes": "1MiB"}

folder = Path(sys.argv[1])
release = Version(folder).at(WRITTEN_AT_S)
archive = Archive(release, folder)


def tier_rounds(source: Broker, rounds: int) -> None:
    """Each round adds small packs to every partition."""
    for _ in range(rounds):
        numbered.publish_round(source, numbered.checked_count(source))
        wait_until_tiered(source, numbered.TIERED)


def flush_wals(source: Broker) -> None:
    """Move the state so far into snapshots, also on the standbys. Later state is only in the WAL."""
    wal_files = [min(wal.glob("*.wal")) for wal in folder.glob("*/data/wal")]
    with client_of(source.address) as client:
        filler = client.topic("filler")
        for _ in range(12):
            filler.publish(bytes(512 * 1024))
        wait_until(lambda: not any(file.exists() for file in wal_files), "the first WAL files to be flushed")
        client.delete("filler")


def write_with_standbys(source: Broker) -> None:
    with (
        Broker(release, folder / "copying-standby", **SMALL_WAL) as copying,
        Broker(release, folder / "sharing-standby", **SMALL_WAL, **archive.settings) as sharing,
        archive.followed_by(copying),
        archive.followed_by(sharing),
    ):
        tier_rounds(source, 3)
        flush_wals(source)
        tier_rounds(source, 2)
        for standby in (copying, sharing):
            wait_for_checkpoint(standby, last_checkpoint(source))


def restored_count(checkpoint: int) -> int:
    with Broker(release, folder / f"restored-{checkpoint}") as broker:
        archive.restore("--checkpoint", checkpoint, "--server", broker.address)
        return numbered.checked_count(broker)


with Broker(release, folder / "source", **SMALL_WAL, **archive.settings) as source:
    with client_of(source.address) as client:
        saved = {"cluster id": client.cluster_status()["cluster_id"]}
    archive.choose_cluster(saved["cluster id"])
    numbered.create(source)
    tier_rounds(source, 1)
    write_with_standbys(source)
    tier_rounds(source, 2)
    wait_until_archived(source)
    saved["count"] = numbered.checked_count(source)
    saved["metrics"] = {name: labels for name, labels in metrics(source).items() if "archive" in name}
pack_data(folder, RELEASES[-1], "archive")

saved["counts"] = {checkpoint: restored_count(checkpoint) for checkpoint in archive.checkpoints()}
saved["list"] = archive.backup("--list")
saved["check"] = archive.restore("--check")
print(json.dumps(saved).replace(archive.url, "ARCHIVE_URL"))
