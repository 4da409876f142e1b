"""Fuzz the peer protocol: bad input only closes its own connection, with an error message."""

from __future__ import annotations

from contextlib import suppress
from random import Random
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from plait.wire.errors import BadRequest
from plait.wire.native.frames import FrameReader, encode_frame, encode_plain
from replication.machine.interface import Entry
from replication.peers.auth import ACCEPTOR, DIALER, Authenticator, ClusterKey
from replication.peers.channels import Channels, Response
from replication.peers.codec import decode_entries, decode_messages, encode_message
from replication.peers.heartbeats import BUCKETS, HeartbeatState, QuiescedGroups, read_heartbeat
from replication.peers.incarnations import Incarnation
from replication.peers.protocol import (
    BULK_FRAME,
    CONTROL,
    CONTROL_FRAME,
    HandshakeReader,
    Hello,
    Identity,
    Refusal,
    Welcome,
    check_hello,
    confirm_header,
    encode_handshake,
    read_confirm,
    read_hello,
    read_welcome,
    seal,
    unseal,
)
from replication.peers.settings import PeerSettings
from replication.raft.messages import Append, Heartbeat
from replication.runtime.environment import Buffer
from replication.runtime.promise import Promise

PLAIN = st.recursive(
    st.none()
    | st.booleans()
    | st.integers(-(2**64), 2**64 - 1)
    | st.floats()
    | st.text(max_size=9)
    | st.binary(max_size=9),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(max_size=3), inner, max_size=3),
    max_leaves=12,
)
NUMBERS = st.integers(0, 4) | st.integers(-1, 2**64)
ROWS = st.lists(NUMBERS | st.booleans() | st.sampled_from([b"\x80", b"\xff", "c", {}]), max_size=12)
HEADS = st.lists(PLAIN, max_size=12) | ROWS
MINE = Identity("c1", 1, 7)
HELLO = Hello(Identity("c1", 2, 3), 99, CONTROL, 1)
WELCOME = Welcome(1, Identity("c1", 2, 3), 5)
FRAMES = [
    encode_handshake(word)
    for word in (HELLO.to_header(), WELCOME.to_header(), confirm_header(), Refusal("code", "why").to_header())
]
KEY = ClusterKey(b"a secret of the fuzzed cluster")


def parse_or_reject(reader: HandshakeReader) -> None:
    """Untrusted bytes must be either parsed or rejected."""
    try:
        head = reader.next_message()
        if head is not None:
            check_hello(read_hello(head), MINE, Incarnation(3))
    except Refusal as refusal:
        encode_handshake(refusal.to_header())


@given(st.lists(st.binary(max_size=60), max_size=8))
def test_handshake_survives_arbitrary_bytes(pieces: list[bytes]) -> None:
    reader = HandshakeReader()
    for piece in pieces:
        reader.feed(piece)
        parse_or_reject(reader)


@given(HEADS, st.binary(max_size=5))
@settings(max_examples=300)
def test_handshake_survives_arbitrary_frames(head: list[Any], payload: bytes) -> None:
    reader = HandshakeReader()
    reader.feed(b"".join(encode_frame(head, [payload])))
    parse_or_reject(reader)
    for read in (read_hello, read_welcome, read_confirm):
        with suppress(Refusal):
            read(head)


@given(st.sampled_from(FRAMES), st.data())
@settings(max_examples=300)
def test_handshake_survives_mutated_bytes(frame: bytes, data: st.DataObject) -> None:
    changed = bytearray(frame)
    for _ in range(data.draw(st.integers(1, 4))):
        at = data.draw(st.integers(0, len(changed)))
        changed[at : at + data.draw(st.integers(0, 2))] = data.draw(st.binary(max_size=2))
    reader = HandshakeReader()
    reader.feed(bytes(changed))
    parse_or_reject(reader)


@given(HEADS)
@settings(max_examples=300)
def test_forged_handshake_fails_authentication(head: list[Any]) -> None:
    for role in (DIALER, ACCEPTOR):
        proofs = Authenticator(KEY, role, Random(1))
        with pytest.raises(Refusal) as found:
            proofs.verify(head)
        assert found.value.code == "secret"
        assert not proofs.is_authentic(head)
    assert (
        Authenticator(KEY, ACCEPTOR, Random(1)).sign(Refusal("code", "why").to_header())
        == Refusal("code", "why").to_header()
    )


@given(st.sampled_from(["hello", "welcome", "confirm", "refused"]), st.data())
@settings(max_examples=400)
def test_tampered_handshake_fails_authentication(name: str, data: st.DataObject) -> None:
    dialler, acceptor = Authenticator(KEY, DIALER, Random(1)), Authenticator(KEY, ACCEPTOR, Random(2))
    word = dialler.sign(HELLO.to_header())
    hears = acceptor
    if name != "hello":
        acceptor.verify(word)
        word = acceptor.sign(Refusal("code", "why").to_header() if name == "refused" else WELCOME.to_header())
        hears = dialler
    if name == "confirm":
        dialler.verify(word)
        word = dialler.sign(confirm_header())
        hears = acceptor
    frame = encode_handshake(word)
    changed = bytearray(frame)
    for _ in range(data.draw(st.integers(1, 3))):
        at = data.draw(st.integers(0, len(changed)))
        changed[at : at + data.draw(st.integers(0, 2))] = data.draw(st.binary(max_size=2))
    reader = HandshakeReader()
    reader.feed(bytes(changed))
    with suppress(Refusal):
        found = reader.next_message()
        if found is not None:
            assert hears.is_authentic(found) == (encode_plain(found) == encode_plain(word))


class Node:
    """What takes the frames of a peer, without a loop."""

    def __init__(self) -> None:
        followed = QuiescedGroups()
        for group in range(200):
            followed.add(group, 3)
        self._rounds = HeartbeatState(QuiescedGroups(), followed, 5)
        self._channels = Channels(
            2, PeerSettings(payload_bytes_max=1_000, requests_max=5, request_bytes=100), self._serve
        )
        self._reader = FrameReader(1 << 20)

    def receive(self, data: bytes) -> None:
        """Raises BadRequest and nothing else."""
        self._reader.feed(data)
        for head, payload in self._reader.frames():
            kind, words, raw = unseal(head, payload)
            self.hear(kind, words, raw)

    def hear(self, kind: int, words: list[Any], raw: memoryview) -> None:
        """As a link does."""
        if kind == CONTROL_FRAME and words:
            if words[0] is not None:
                self._rounds.receive(read_heartbeat(words[0]))
            decode_messages(words[1:], raw)
        else:
            self._channels.receive(words, raw)
            self._channels.take()

    def _serve(self, channel: str, head: list[Any], payload: memoryview) -> Promise[Response]:
        promise: Promise[Response] = Promise()
        if len(payload) % 2:
            promise.resolve((head, [payload]))
        return promise


def survive(node: Node, data: bytes) -> bool:
    """Whether the connection would go on."""
    try:
        node.receive(data)
    except BadRequest:
        return False
    return True


@given(st.lists(st.binary(max_size=80), max_size=6))
def test_node_survives_arbitrary_bytes_after_handshake(pieces: list[bytes]) -> None:
    node = Node()
    for piece in pieces:
        if not survive(node, piece):
            return


@given(
    st.sampled_from([CONTROL_FRAME, BULK_FRAME]),
    st.lists(st.lists(ROWS | PLAIN, max_size=5), min_size=1, max_size=4),
    st.binary(max_size=40),
)
@settings(max_examples=400)
def test_node_survives_arbitrary_sealed_frames(kind: int, batches: list[list[Any]], raw: bytes) -> None:
    node = Node()
    for words in batches:
        if not survive(node, bytes(seal(kind, words, [raw]))):
            return


ITEMS = st.one_of(
    st.tuples(st.just(1), NUMBERS, st.just("c"), st.just(b"\x80"), NUMBERS, NUMBERS),
    st.tuples(st.sampled_from([2, 4]), NUMBERS, NUMBERS),
    st.tuples(st.just(3), NUMBERS, st.just(b"\x80"), NUMBERS, NUMBERS),
    st.tuples(st.just(5), NUMBERS, st.just("code"), st.just("message"), st.just({})),
    st.tuples(st.just(6), NUMBERS),
)


@given(st.lists(st.tuples(st.lists(ITEMS.map(list), max_size=6), st.binary(max_size=8)), max_size=6))
@settings(max_examples=400)
def test_node_survives_malformed_rpcs(frames: list[tuple[list[Any], bytes]]) -> None:
    node = Node()
    for words, raw in frames:
        try:
            node.hear(BULK_FRAME, words, memoryview(raw))
        except BadRequest:
            return


@given(st.integers(1, 9), st.booleans(), st.booleans(), st.lists(st.integers(0, BUCKETS)), st.lists(NUMBERS))
def test_node_survives_malformed_heartbeats(
    sequence: int, whole: bool, again: bool, wake: list[int], slept: list[int]
) -> None:
    survive(Node(), bytes(seal(CONTROL_FRAME, [[sequence, whole, again, wake, slept]])))


@given(st.data())
@settings(max_examples=300)
def test_corrupt_frames_deliver_no_messages(data: st.DataObject) -> None:
    parts: list[Buffer] = []
    append = Append(1, 2, 3, 4, 3, [Entry(5, 3, 1, 9, 1, b"payload"), Entry(6, 3, 1, 10, 1, b"more")], 4, 1)
    words = [None, encode_message(1, append, parts), encode_message(2, Heartbeat(1, 2, 3, 4, 5), parts)]
    frame = bytes(seal(CONTROL_FRAME, words, parts))
    at = data.draw(st.integers(6, len(frame) - 1))
    new = data.draw(st.binary(min_size=1, max_size=3))
    changed = frame[:at] + new + frame[at + len(new) :]
    node = Node()
    if changed[: len(frame)] == frame:
        assert survive(node, frame)
    elif len(changed) == len(frame):
        assert not survive(node, changed)


@given(st.integers(0, 2**63), st.integers(-1, 9), st.binary(max_size=240))
def test_decoder_survives_arbitrary_entry_records(previous_index: int, count: int, raw: bytes) -> None:
    try:
        entries = decode_entries(7, previous_index, count, memoryview(raw))
    except BadRequest:
        return
    assert [entry.index for entry in entries] == list(range(previous_index + 1, previous_index + 1 + count))


def test_a_bomb_of_nested_lists_is_refused() -> None:
    for depth in (9, 1_000, 60_000):
        with pytest.raises(BadRequest):
            Node().receive(
                b"".join([(depth + 3).to_bytes(4, "big"), (depth + 1).to_bytes(2, "big"), b"\x81" * depth, b"\0"])
            )
