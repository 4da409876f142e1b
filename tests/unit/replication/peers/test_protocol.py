"""The peer handshake, its rejection messages, and sealed frames."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from plait.wire.errors import BadRequest
from plait.wire.native.frames import FrameReader, encode_frame
from replication.peers.incarnations import Incarnation
from replication.peers.protocol import (
    BULK,
    BULK_FRAME,
    CONTROL,
    HANDSHAKE_BYTES_MAX,
    HandshakeReader,
    Hello,
    Identity,
    Refusal,
    RemoteRefusal,
    Welcome,
    check_hello,
    check_welcome,
    confirm_header,
    encode_handshake,
    read_confirm,
    read_hello,
    read_welcome,
    seal,
    unseal,
)
from replication.runtime.crc import crc32c

ONE = Identity("c1", 1, 7)
TWO = Identity("c1", 2, 3)
HELLO_WORDS: list[Any] = [1, "plait peer", 1, 1, "c1", 2, 3, 99, "control", 1, {}]


def heard(data: bytes) -> list[Any]:
    hearing = HandshakeReader()
    hearing.feed(data)
    word = hearing.next_message()
    assert word is not None
    return word


def refusal_of(head: list[Any]) -> Refusal:
    with pytest.raises(Refusal) as found:
        read_hello(head)
    return found.value


def test_handshake_field_layout() -> None:
    assert heard(encode_handshake(Hello(TWO, 99, CONTROL, 1).to_header())) == HELLO_WORDS
    assert Welcome(1, ONE, 5, {"nonce": b"n"}).to_header() == [2, 1, "c1", 1, 7, 5, {"nonce": b"n"}]
    assert confirm_header() == [4, {}]
    assert Refusal("cluster", "why").to_header() == [3, "cluster", "why", {}]


def test_handshake_round_trips() -> None:
    hello = Hello(TWO, 99, BULK, 1, extras={"proof": b"p"})
    assert read_hello(heard(encode_handshake(hello.to_header()))) == hello
    welcome = Welcome(1, replace(ONE, past={6: 60, 7: 70}), 5)
    assert read_welcome(heard(encode_handshake(welcome.to_header()))) == welcome
    assert read_confirm([4, {"proof": b"q"}]) == {"proof": b"q"}


def test_handshake_decodes_byte_by_byte_with_trailing_frames() -> None:
    hearing = HandshakeReader()
    hello = encode_handshake(Hello(TWO, 99, CONTROL, 1).to_header())
    for at in range(len(hello) - 1):
        hearing.feed(hello[at : at + 1])
        assert hearing.next_message() is None
    hearing.feed(hello[-1:] + encode_handshake(confirm_header()) + bytes(seal(BULK_FRAME, ["behind"], [b"raw"])))
    assert hearing.next_message() == HELLO_WORDS
    assert hearing.next_message() == [4, {}]
    ((head, payload),) = hearing.reader.frames()
    kind, words, raw = unseal(head, payload)
    assert (kind, words, bytes(raw)) == (BULK_FRAME, ["behind"], b"raw")


@pytest.mark.parametrize(
    ("at", "value"),
    [
        (0, 2),
        (0, "1"),
        (1, "plait"),
        (2, "1"),
        (2, -1),
        (4, ""),
        (4, "c" * 129),
        (4, b"c1"),
        (5, -1),
        (5, True),
        (6, 2**63),
        (7, None),
        (8, "other"),
        (9, 1.0),
        (10, []),
    ],
)
def test_a_hello_with_anything_wrong_is_refused(at: int, value: Any) -> None:
    head = list(HELLO_WORDS)
    head[at] = value
    assert refusal_of(head).code == "malformed"


def test_a_hello_that_is_too_short_or_too_long_is_refused() -> None:
    for head in ([], HELLO_WORDS[:-1], [*HELLO_WORDS, 1]):
        assert refusal_of(head).code == "malformed"


def test_incompatible_versions_are_rejected_before_other_fields() -> None:
    for least, most in ((2, 3), (0, 0)):
        refusal = refusal_of([1, "plait peer", least, most, {"anything": 1}])
        assert refusal.code == "version"
        assert refusal.message == f"you speak versions {least} to {most} of the peer protocol, I speak 1 to 1"


def test_highest_common_version_is_negotiated() -> None:
    assert check_hello(Hello(TWO, 99, CONTROL, 1, 0, 9), ONE, Incarnation(0)) == 1


@pytest.mark.parametrize(
    ("hello", "code", "sentence"),
    [
        (Hello(TWO, 9, CONTROL, 3), "target", "you meant node 3, this is node 1: check the addresses"),
        (
            Hello(Identity("c2", 2, 3), 9, CONTROL, 1),
            "cluster",
            "cluster id mismatch: yours is 'c2', mine is 'c1'; check the addresses",
        ),
        (Hello(Identity("c1", 1, 3), 9, CONTROL, 1), "self", "both ends claim to be node 1"),
        (Hello(Identity("c1", 2, 2), 9, CONTROL, 1), "older_life", "this node's disk was rolled back or replaced"),
    ],
)
def test_mismatched_peer_gets_the_reason(hello: Hello, code: str, sentence: str) -> None:
    with pytest.raises(Refusal) as found:
        check_hello(hello, ONE, seen=Incarnation(3))
    assert found.value.code == code
    assert sentence in found.value.message


@pytest.mark.parametrize(
    ("past", "code"),
    [
        ({2: 20, 3: 30}, ""),
        ({3: 30, 4: 40}, ""),
        ({}, ""),
        ({2: 20, 3: 31}, "older_life"),
        ({4: 40, 5: 50}, "older_life"),
    ],
)
def test_cloned_disk_with_equal_incarnation_is_rejected(past: dict[int, int], code: str) -> None:
    hello = Hello(Identity("c1", 2, max(past, default=3), past), 9, CONTROL, 1)
    found = ""
    try:
        check_hello(hello, ONE, seen=Incarnation(3, 30))
    except Refusal as refusal:
        found = refusal.code
    assert found == code


@pytest.mark.parametrize("past", [{3: 30}, {3: 31, 4: 41, 5: 51}], ids=["rolled back", "empty and restarted"])
def test_startup_known_from_the_catalogue_adds_to_the_check(past: dict[int, int]) -> None:
    seen = Incarnation(3, 30, later=4)
    assert check_hello(Hello(Identity("c1", 2, 4, {3: 30, 4: 40}), 9, CONTROL, 1), ONE, seen) == 1
    with pytest.raises(Refusal, match="no record of incarnation 4"):
        check_hello(Hello(Identity("c1", 2, max(past), past), 9, CONTROL, 1), ONE, seen)


@pytest.mark.parametrize("told", [[1], [1, "m"], {}, [1, -1], [0] * 1_000, 7, None])
def test_malformed_incarnation_history_is_rejected(told: Any) -> None:
    assert refusal_of([*HELLO_WORDS[:-1], {"past": told}]).code == "malformed"


def test_dialler_also_validates_its_peer() -> None:
    check_welcome(Welcome(1, TWO, 9), ONE, 2, seen=Incarnation(3))
    for identity, code in (
        (Identity("c1", 3, 3), "target"),
        (Identity("c2", 2, 3), "cluster"),
        (Identity("c1", 2, 2), "older_life"),
    ):
        with pytest.raises(Refusal) as found:
            check_welcome(Welcome(1, identity, 9), ONE, 2, seen=Incarnation(3))
        assert found.value.code == code


def test_refusal_is_reported_and_garbage_is_rejected() -> None:
    with pytest.raises(RemoteRefusal) as told:
        read_welcome([3, "cluster", "a sentence"])
    assert (told.value.code, told.value.message) == ("cluster", "a sentence")
    for head in ([], [2], [3], [2, 5, "c1", 1, 7, 5, {}], [2, 1, "c1", -1, 7, 5, {}], [4, {}]):
        with pytest.raises(Refusal):
            read_welcome(head)
    with pytest.raises(RemoteRefusal, match="a sentence"):
        read_confirm([3, "older_life", "a sentence"])
    for head in ([], [4], [4, 1], [4, {}, 1], [3, "code"]):
        with pytest.raises(Refusal):
            read_confirm(head)


def test_oversized_handshake_is_rejected_before_buffering() -> None:
    hearing = HandshakeReader()
    hearing.feed((1 << 20).to_bytes(4, "big"))
    assert hearing.next_message() is None

    def drip() -> None:
        for _ in range(HANDSHAKE_BYTES_MAX):
            hearing.feed(b"x")
            hearing.next_message()

    with pytest.raises(Refusal, match="at most"):
        drip()


def test_a_handshake_with_payload_is_refused() -> None:
    hearing = HandshakeReader()
    hearing.feed(b"".join(encode_frame([4, {}], [b"payload"])))
    with pytest.raises(Refusal, match="no payload"):
        hearing.next_message()


# the seal


def test_sealed_frame_matches_golden_bytes() -> None:
    words, raw = b"\x82\x01\x61a", b"rest"
    crc = crc32c(words + raw, crc32c(b"\x0b" + len(words).to_bytes(4, "big")))
    head = b"\x82\x0b\x04"
    expected = (2 + 3 + 4 + 4 + 4).to_bytes(4, "big") + b"\0\3" + head + crc.to_bytes(4, "big") + words + raw
    assert bytes(seal(BULK_FRAME, [1, "a"], [b"re", b"st"])) == expected


@given(st.lists(st.integers(0, 9) | st.text(max_size=3), max_size=5), st.lists(st.binary(max_size=20), max_size=3))
def test_sealed_frame_round_trips(words: list[Any], parts: list[bytes]) -> None:
    reader = FrameReader()
    reader.feed(bytes(seal(BULK_FRAME, words, parts)))
    ((head, payload),) = reader.frames()
    kind, found, raw = unseal(head, payload)
    assert (kind, found, bytes(raw)) == (BULK_FRAME, words, b"".join(parts))


@pytest.mark.parametrize(
    ("head", "payload"),
    [
        ([], b""),
        ([10], b"12345"),
        ([10, 0], b"12345"),
        ([10, -1], b"12345"),
        ([300, 1], b"12345"),
        ([10, 1 << 40], b"12345"),
        ([10, 2], b"12345"),
        ([10, 1], b"1234"),
        ([10, 1], b"12345"),
        (["10", 1], b"12345"),
    ],
)
def test_a_frame_that_is_not_sealed_is_refused(head: list[Any], payload: bytes) -> None:
    with pytest.raises(BadRequest, match="the connection ends"):
        unseal(head, memoryview(payload))


def test_sealed_fields_must_be_a_list() -> None:
    words = b"\x01"
    crc = crc32c(words, crc32c(b"\x0a\0\0\0\1"))
    with pytest.raises(BadRequest, match="not a list"):
        unseal([10, 1], memoryview(crc.to_bytes(4, "big") + words))
