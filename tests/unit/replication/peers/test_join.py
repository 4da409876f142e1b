"""Encoding and validation of the JOIN and JOINED messages."""

from __future__ import annotations

import pytest

from plait.wire.native.frames import FrameReader
from replication.peers.join import (
    JOIN,
    MAGIC,
    NODES_MAX,
    Join,
    Joined,
    challenge_header,
    is_join,
    read_challenge,
    read_join,
    read_joined,
)
from replication.peers.protocol import VERSION_MAX, Refusal, RemoteRefusal, encode_handshake

ASKED = Join(12345, "new", "new:4151", "new:4150", "rack", 1)
TOLD = Joined(1, "cluster", 4, {1: "a:4151", 2: "b:4151"})


def head_of(frame: bytes) -> list[object]:
    reader = FrameReader(1 << 16)
    reader.feed(frame)
    ((head, _),) = reader.frames()
    return head


@pytest.mark.parametrize("join", [ASKED, Join(1, "n", "p", "", "", 0, "cluster", 7)])
def test_a_join_round_trips(join):
    head = head_of(encode_handshake(join.to_header()))
    assert is_join(head)
    assert read_join(head) == join


def test_a_joined_round_trips():
    head = head_of(encode_handshake(TOLD.to_header()))
    assert not is_join(head)
    assert read_joined(head) == TOLD


def test_refusal_is_reported():
    with pytest.raises(RemoteRefusal, match="no room") as caught:
        read_joined(head_of(encode_handshake(Refusal("busy", "no room").to_header())))
    assert caught.value.code == "busy"


def test_challenge_is_parsed_strictly():
    assert challenge_header() == [7, {}]
    assert read_challenge([7, {"nonce": b"n"}]) == {"nonce": b"n"}
    with pytest.raises(RemoteRefusal, match="no room"):
        read_challenge(Refusal("busy", "no room").to_header())
    for head in ([], [7], [7, 1], [6, {}], [7, {}, 1]):
        with pytest.raises(Refusal, match="expected a CHALLENGE"):
            read_challenge(head)


def test_incompatible_versions_are_rejected():
    head = [JOIN, MAGIC, VERSION_MAX + 1, VERSION_MAX + 2, 1, "n", "p", "", "", 0, "", 0, {}]
    with pytest.raises(Refusal, match="versions"):
        read_join(head)


GOOD = [JOIN, MAGIC, 1, 1, 1, "n", "p", "", "", 0, "", 0, {}]


@pytest.mark.parametrize(
    ("at", "value"), [(4, -1), (4, True), (4, "1"), (5, 1), (5, "x" * 300), (9, 1 << 63), (12, []), (12, None)]
)
def test_malformed_join_is_rejected(at, value):
    head = [*GOOD]
    head[at] = value
    with pytest.raises(Refusal):
        read_join(head)
    with pytest.raises(Refusal):
        read_join(GOOD[:-1])


@pytest.mark.parametrize(
    "head",
    [
        [6, 1, "cluster", 0, [], {}],
        [6, 1, "", 4, [], {}],
        [6, 1, "cluster", 4, [[1]], {}],
        [6, 1, "cluster", 4, [[1, 2]], {}],
        [6, 1, "cluster", 4, [[n, "a"] for n in range(NODES_MAX + 1)], {}],
        [6, 1, "cluster", 4, []],
        [2, 1],
        [],
    ],
)
def test_malformed_joined_is_rejected(head):
    with pytest.raises(Refusal):
        read_joined(head)
