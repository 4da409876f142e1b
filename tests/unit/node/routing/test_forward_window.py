"""The window of in-flight publishes to one peer is bounded and granted in FIFO order."""

from __future__ import annotations

import pytest

from cluster.admission import wait_budget
from gateways.native.limits import PUBLISH_IN_FLIGHT_BYTES, REQUESTS_PENDING_MAX
from node.routing import publish_forwarder
from node.routing.publish_forwarder import PeerWindow
from replication.peers.settings import PeerSettings


class FakeQueue:
    """A publish queue that sends while the window has capacity and counts its wake-ups."""

    def __init__(self, window: PeerWindow, *sizes: int) -> None:
        self.window = window
        self.left = list(sizes)
        self.posts = 0

    def post(self, message: object, *, always: bool) -> None:
        assert always
        self.posts += 1

    def send(self) -> int:
        sent = 0
        while self.left and self.window.has_capacity(self, self.left[0]):  # type: ignore[arg-type]
            self.window.sent(self.left.pop(0))
            sent += 1
        return sent


def test_in_flight_publishes_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(publish_forwarder, "LINK_PUBLISHES", 3)
    window = PeerWindow()
    one, other = FakeQueue(window, 1, 1), FakeQueue(window, 1, 1)
    assert (one.send(), other.send()) == (2, 1)
    window.completed(1)
    assert other.posts == 1
    assert other.send() == 1


def test_in_flight_bytes_are_limited_and_an_oversized_publish_goes_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(publish_forwarder, "LINK_BYTES", 10)
    window = PeerWindow()
    one, large = FakeQueue(window, 8), FakeQueue(window, 50, 1)
    assert (one.send(), large.send()) == (1, 0)
    window.completed(8)
    assert large.send() == 1


def test_small_publish_does_not_overtake_a_waiting_large_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(publish_forwarder, "LINK_BYTES", 10)
    window = PeerWindow()
    first, large, small = FakeQueue(window, 5, 4), FakeQueue(window, 6), FakeQueue(window, 1)
    assert (first.send(), large.send(), small.send()) == (2, 0, 0)
    window.completed(5)
    assert (large.posts, small.posts) == (1, 0)
    assert (small.send(), large.send()) == (0, 1)
    assert small.posts == 1  # it is the first in line now
    window.completed(4)
    assert small.send() == 1


def test_queue_that_leaves_does_not_block_others(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(publish_forwarder, "LINK_PUBLISHES", 1)
    window = PeerWindow()
    first, second, third = FakeQueue(window, 1), FakeQueue(window, 1), FakeQueue(window, 1)
    assert (first.send(), second.send(), third.send()) == (1, 0, 0)
    window.leave(second)  # type: ignore[arg-type]
    window.completed(1)
    assert third.send() == 1


def test_blocked_publishes_cannot_exhaust_the_link_or_connection() -> None:
    """The limits of different modules fit together."""
    link = PeerSettings()
    assert link.requests_max > publish_forwarder.LINK_PUBLISHES
    assert link.request_bytes > publish_forwarder.LINK_BYTES
    assert wait_budget.PEER_WAITING_PUBLISHES_MAX < publish_forwarder.LINK_PUBLISHES
    assert wait_budget.PEER_WAITING_BYTES_MAX < publish_forwarder.LINK_BYTES
    assert 3 * wait_budget.CLIENT_PUBLISHES_MAX < REQUESTS_PENDING_MAX
    assert 3 * wait_budget.CLIENT_BYTES_MAX < PUBLISH_IN_FLIGHT_BYTES
