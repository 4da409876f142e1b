"""An encrypted archive and the brokers that use it, seen only through the CLI and the SDK."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from subprocess import DEVNULL, Popen

from tests.compat.processes import RELEASES, Broker, Version, wait_until
from tests.compat.scenario import client_of

WITH_ARCHIVES = RELEASES[3:]
KEY = "the key of the archives in the compatibility tests"


class Archive:
    """The archive in `folder/archive`, as the commands of `version` see it."""

    def __init__(self, version: Version, folder: Path) -> None:
        self.url = (folder / "archive").as_uri()
        self._command_url = self.url
        self._version = version
        self._key_file = folder / "archive-key"
        self._key_file.write_text(KEY)
        (folder / "archive").mkdir(exist_ok=True)

    @property
    def settings(self) -> dict[str, str]:
        """The settings of a broker that writes to this archive."""
        return {"archive": self.url, "archive_key_file": str(self._key_file), "archive_interval": "1s"}

    def choose_cluster(self, cluster_id: str) -> None:
        """Name a cluster in the commands, as they require once another has written to the archive too."""
        self._command_url = f"{self.url}/{cluster_id}"

    def backup(self, *flags: object):
        """Run `plait backup`, and return its output."""
        return json.loads(self._version.run(*self._command("backup"), *flags))

    def restore(self, *flags: object):
        """Run `plait restore`, and return its output."""
        return json.loads(self._version.run(*self._command("restore"), *flags))

    def checkpoints(self) -> list[int]:
        return [row["checkpoint"] for row in self.backup("--list")]

    @contextmanager
    def followed_by(self, standby: Broker) -> Iterator[Popen[str]]:
        command = [*self._command("restore"), "--follow", "--server", standby.address]
        with self._version.spawn(*command, stdout=DEVNULL) as follower:
            try:
                yield follower
            finally:
                follower.kill()

    def _command(self, name: str) -> list[object]:
        return ["plait", name, self._command_url, "--key-file", self._key_file, "--json"]


def last_checkpoint(broker: Broker) -> int:
    """Return the last checkpoint that the cluster has written or, as a standby, loaded."""
    with client_of(broker.address) as client:
        reports = client.cluster_status()["archives"]
    return max((report["checkpoint"] for report in reports), default=0)


def reported_errors(broker: Broker) -> list[str]:
    with client_of(broker.address) as client:
        return [report["error"] for report in client.cluster_status()["archives"] if report["error"]]


def wait_for_checkpoint(broker: Broker, number: int) -> None:
    wait_until(lambda: last_checkpoint(broker) >= number, f"checkpoint {number}")


def wait_until_archived(broker: Broker) -> None:
    """Wait for a checkpoint with all that is confirmed now. The next one may have begun too early for that."""
    wait_for_checkpoint(broker, last_checkpoint(broker) + 2)


def wait_until_tiered(broker: Broker, topic: str) -> None:
    """Wait until the records that the topic has now are only in the archive."""
    with client_of(broker.address) as client:

        def offsets(name: str) -> list[int]:
            return [partition[name] for partition in client.describe(topic).details["partitions_detail"]]

        def is_tiered() -> bool:
            return all(start >= end for start, end in zip(offsets("local_start"), ends, strict=True))

        ends = offsets("end")
        wait_until(is_tiered, f"the records of {topic} to leave the nodes")
