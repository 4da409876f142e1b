"""Nodes report each change of disk pressure to all peers, and retry until acknowledged."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

import pytest

from cluster.admission.disk_pressure import RECOVERY_MS
from cluster.admission.limits import NodePressure, Storage
from node.raft_groups.disk_alarms import REPORT_TIMEOUT_MS, DiskAlarms
from plait.wire.errors import BadRequest, Unavailable
from replication.peers.channels import ReceivedResponse
from replication.peers.peers import Peers
from replication.runtime.promise import Promise

MS = 1_000_000


class Links:
    """Fake Peers with nodes 2 and 3 up. The test supplies the responses."""

    def __init__(self) -> None:
        self.up = [2, 3]
        self.known = [2, 3]
        self.on_node: list[Any] = []
        self.told: list[tuple[int, list[Any], Promise[ReceivedResponse]]] = []
        self.handler: Any = None
        self.withdrawn: set[int] = set()
        self.has_withdrawn = False
        self.identity = SimpleNamespace(node_id=1)

    def set_withdrawn(self, node: int, withdrawn: bool) -> None:
        self.has_withdrawn = withdrawn

    def serve(self, channel: str, handler: Any) -> None:
        self.handler = handler

    def nodes_up(self) -> list[int]:
        return self.up

    def nodes_known(self) -> list[int]:
        return self.known

    def call(self, node: int, channel: str, head: list[Any], timeout_ms: int) -> Promise[ReceivedResponse]:
        promise: Promise[ReceivedResponse] = Promise()
        self.told.append((node, head, promise))
        return promise

    def take(self) -> list[tuple[int, str]]:
        """Acknowledge and return the reports sent since the last call."""
        told, self.told = self.told, []
        for _, _, promise in told:
            promise.resolve(([], memoryview(b"")))
        return [(node, head[0]) for node, head, _ in told]


class Harness:
    def __init__(self) -> None:
        self.links, self.pressure, self.changes = Links(), NodePressure(), 0
        self.alarms = DiskAlarms(cast(Peers, self.links), self.pressure, self.changed)

    def changed(self) -> None:
        self.changes += 1

    def poll(self, at_ms: int, storage: Storage = "none") -> list[tuple[int, str]]:
        self.alarms.update(at_ms * MS, storage)
        return self.links.take()


def test_each_change_is_sent_to_every_peer_once() -> None:
    harness = Harness()
    assert harness.poll(0) == [(2, "none"), (3, "none")]
    assert harness.poll(100) == []
    assert harness.poll(200, "low") == [(2, "low"), (3, "low")]
    assert (harness.alarms.is_low, harness.changes) == (True, 1)
    assert harness.poll(300) == []
    assert harness.poll(300 + RECOVERY_MS) == [(2, "none"), (3, "none")]
    assert (harness.alarms.is_low, harness.changes) == (False, 2)


def test_failed_report_is_retried() -> None:
    harness = Harness()
    harness.alarms.update(0, "low")
    (_, _, heard), (_, _, lost) = harness.links.told
    harness.links.told.clear()
    heard.resolve(([], memoryview(b"")))
    lost.reject(Unavailable("not connected"))
    assert harness.poll(100, "low") == []
    assert harness.poll(REPORT_TIMEOUT_MS, "low") == [(3, "low")]


def test_reconnected_peer_gets_a_report() -> None:
    harness = Harness()
    harness.poll(0, "low")
    for told in harness.links.on_node:
        told(2, False)
        told(2, True)
    assert harness.poll(100, "low") == [(2, "low")]


def test_peer_pressure_is_kept_until_its_next_report() -> None:
    harness = Harness()
    harness.links.handler(2, ["low"], memoryview(b""))
    harness.links.handler(2, ["low"], memoryview(b""))
    assert (harness.pressure.peer_disk_pressure, harness.changes) == ({2: "low"}, 1)
    assert not harness.alarms.has_space(2)
    assert harness.alarms.has_space(3)
    for told in harness.links.on_node:
        told(2, False)
    assert harness.pressure.peer_disk_pressure == {2: "low"}
    harness.links.handler(2, ["none"], memoryview(b""))
    assert (harness.pressure.peer_disk_pressure, harness.changes) == ({}, 2)
    with pytest.raises(BadRequest):
        harness.links.handler(2, ["much"], memoryview(b""))


def test_pressure_of_a_removed_node_is_cleared() -> None:
    harness = Harness()
    harness.links.handler(2, ["low"], memoryview(b""))
    harness.links.up.remove(2)
    harness.poll(0)
    assert (harness.pressure.peer_disk_pressure, harness.changes) == ({2: "low"}, 1)
    harness.links.known.remove(2)
    harness.poll(100)
    assert (harness.pressure.peer_disk_pressure, harness.changes) == ({}, 2)


@pytest.mark.parametrize(
    ("up", "down", "withdraws"), [([2, 3], [4], True), ([2, 3], [4, 5], True), ([2], [3], False), ([2], [], False)]
)
def test_node_that_is_down_does_not_keep_a_hung_one_from_withdrawing(up, down, withdraws):
    harness = Harness()
    harness.links.up, harness.links.known = up, up + down
    harness.alarms.update(0, "none", hung=True)
    assert harness.links.has_withdrawn == withdraws
