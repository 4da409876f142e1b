"""Peer authentication with the cluster secret."""

from __future__ import annotations

import hashlib
import hmac
from collections.abc import Callable
from random import Random
from typing import Any

import pytest

from plait.wire.native.frames import encode_plain
from replication.peers.auth import ACCEPTOR, DIALER, NONCE, PROOF, Authenticator, ClusterKey
from replication.peers.protocol import CONTROL, Hello, Identity, Refusal, Welcome, confirm_header

SECRET = b"the secret of this cluster"
KEY = ClusterKey(SECRET)
OTHER = ClusterKey(b"the secret of that cluster")
ONE = Identity("c1", 1, 7)
TWO = Identity("c1", 2, 3)
HELLO = Hello(TWO, 99, CONTROL, 1)
WELCOME = Welcome(1, ONE, 5)
Word = list[Any]


def dialler(seed: int = 1, key: ClusterKey | None = KEY) -> Authenticator:
    return Authenticator(key, DIALER, Random(seed))


def acceptor(seed: int = 2, key: ClusterKey | None = KEY) -> Authenticator:
    return Authenticator(key, ACCEPTOR, Random(seed))


def changed(word: Word, **extras: Any) -> Word:
    """With other extras; None takes one out."""
    whole = {**word[-1], **extras}
    return [*word[:-1], {name: value for name, value in whole.items() if value is not None}]


def handshake(dialling: Authenticator, answering: Authenticator) -> tuple[Word, Word, Word]:
    """All of one, as it was said."""
    hello = dialling.sign(HELLO.to_header())
    answering.verify(hello)
    welcome = answering.sign(WELCOME.to_header())
    dialling.verify(welcome)
    confirm = dialling.sign(confirm_header())
    answering.verify(confirm)
    return hello, welcome, confirm


HELLO_SAID, WELCOME_SAID, CONFIRM_SAID = handshake(dialler(), acceptor())


def test_peers_with_the_same_secret_authenticate() -> None:
    hello, welcome, confirm = HELLO_SAID, WELCOME_SAID, CONFIRM_SAID
    assert [sorted(word[-1]) for word in (hello, welcome, confirm)] == [[NONCE, PROOF], [NONCE, PROOF], [PROOF]]
    assert [changed(word, nonce=None, proof=None) for word in (hello, welcome, confirm)] == [
        HELLO.to_header(),
        WELCOME.to_header(),
        confirm_header(),
    ]


def test_proof_matches_the_documented_construction() -> None:
    key = hashlib.scrypt(SECRET, salt=b"plait: cluster secret, version 1", n=16_384, r=8, p=1, dklen=32)
    bare = encode_plain(changed(WELCOME_SAID, proof=None))
    told = b"acceptor\0" + encode_plain(HELLO_SAID) + bare
    assert WELCOME_SAID[-1][PROOF] == hmac.new(key, told, "sha256").digest()


def test_no_two_proofs_and_nonces_are_equal() -> None:
    said = [word for seed in (1, 3, 5) for word in handshake(dialler(seed), acceptor(seed + 1))]
    assert len({word[-1][PROOF] for word in said}) == len(said)
    assert len({word[-1].get(NONCE) for word in said}) == 7  # CONFIRM has none


def test_without_a_secret_nothing_is_added() -> None:
    assert handshake(dialler(key=None), acceptor(key=None)) == (
        HELLO.to_header(),
        WELCOME.to_header(),
        confirm_header(),
    )


PROOF_SAID = HELLO_SAID[-1][PROOF]
WRONG_HELLOS: dict[str, Word] = {
    "no proof": changed(HELLO_SAID, proof=None),
    "a nonce alone is none": changed(HELLO_SAID, proof=b""),
    "cut": changed(HELLO_SAID, proof=PROOF_SAID[:-1]),
    "longer": changed(HELLO_SAID, proof=PROOF_SAID + b"\0"),
    "text": changed(HELLO_SAID, proof=PROOF_SAID.hex()),
    "a number": changed(HELLO_SAID, proof=7),
    "nothing": changed(HELLO_SAID, proof=[]),
    "a bit is another": changed(HELLO_SAID, proof=bytes([PROOF_SAID[0] ^ 1]) + PROOF_SAID[1:]),
    "another nonce": changed(HELLO_SAID, nonce=bytes(32)),
    "no nonce": changed(HELLO_SAID, nonce=None),
    "another extra": changed(HELLO_SAID, past=[1, 2]),
    "another secret": dialler(key=OTHER).sign(HELLO.to_header()),
    "the acceptor's proof": changed(HELLO_SAID, proof=WELCOME_SAID[-1][PROOF]),
    "the last word's proof": changed(HELLO_SAID, proof=CONFIRM_SAID[-1][PROOF]),
    "another node": [*HELLO_SAID[:5], 3, *HELLO_SAID[6:]],
    "another life": [*HELLO_SAID[:6], 4, *HELLO_SAID[7:]],
    "for another node": [*HELLO_SAID[:9], 3, HELLO_SAID[-1]],
    "of another cluster": [*HELLO_SAID[:4], "c2", *HELLO_SAID[5:]],
    "another kind": [*HELLO_SAID[:8], "bulk", *HELLO_SAID[9:]],
    "other versions": [*HELLO_SAID[:2], 0, *HELLO_SAID[3:]],
    "made as an acceptor": changed(
        HELLO_SAID, proof=KEY.proof(ACCEPTOR, encode_plain(changed(HELLO_SAID, proof=None)))
    ),
    "no extras": [1, "plait peer"],
    "empty": [],
}


@pytest.mark.parametrize("what", WRONG_HELLOS)
def test_bad_hello_proof_is_rejected_without_revealing_a_proof(what: str) -> None:
    answering = acceptor()
    with pytest.raises(Refusal) as found:
        answering.verify(WRONG_HELLOS[what])
    assert found.value.code == "secret"
    assert answering.sign(found.value.to_header()) == found.value.to_header()
    assert answering.sign(WELCOME.to_header()) == WELCOME.to_header()


def say_welcome(key: ClusterKey = KEY, hello: Word = HELLO_SAID, seed: int = 9) -> Word:
    answering = acceptor(seed, key)
    answering.is_authentic(hello)
    return answering.sign(WELCOME.to_header())


WRONG_WELCOMES: dict[str, Callable[[], Word]] = {
    "one of another connection": lambda: handshake(dialler(5), acceptor(6))[1],
    "an old one, for the same node": lambda: handshake(dialler(7), acceptor())[1],
    "another secret": lambda: Authenticator(OTHER, DIALER, Random(9)).sign(WELCOME.to_header()),
    "no proof": lambda: WELCOME.to_header(),
    "the HELLO's own proof": lambda: [*WELCOME.to_header()[:-1], HELLO_SAID[-1]],
    "of another node": lambda: [*WELCOME_SAID[:3], 3, *WELCOME_SAID[4:]],
    "in another life": lambda: [*WELCOME_SAID[:4], 8, *WELCOME_SAID[5:]],
    "with another version": lambda: [2, 0, *WELCOME_SAID[2:]],
    "made as a dialler": lambda: Authenticator(KEY, DIALER, Random(9)).sign(WELCOME.to_header()),
    "the dialler's HELLO, sent back": lambda: HELLO_SAID,
    "without the HELLO before it": lambda: [
        *WELCOME_SAID[:-1],
        {
            NONCE: WELCOME_SAID[-1][NONCE],
            PROOF: KEY.proof(ACCEPTOR, encode_plain(changed(WELCOME_SAID, proof=None))),
        },
    ],
}


@pytest.mark.parametrize("what", WRONG_WELCOMES)
def test_a_welcome_with_a_wrong_proof_is_refused(what: str) -> None:
    dialling = dialler()
    assert dialling.sign(HELLO.to_header()) == HELLO_SAID
    with pytest.raises(Refusal) as found:
        dialling.verify(WRONG_WELCOMES[what]())
    assert found.value.code == "secret"
    dialling.verify(say_welcome())  # the right one would have done


def test_replayed_handshake_is_rejected() -> None:
    answering = acceptor(seed=10)
    answering.verify(HELLO_SAID)  # the first message may be a replay
    answering.sign(WELCOME.to_header())
    with pytest.raises(Refusal, match="differs from mine"):
        answering.verify(CONFIRM_SAID)


@pytest.mark.parametrize(
    "confirm",
    [
        confirm_header(),
        [4, {PROOF: WELCOME_SAID[-1][PROOF]}],
        [4, {PROOF: HELLO_SAID[-1][PROOF]}],
        [4, {PROOF: CONFIRM_SAID[-1][PROOF][:31]}],
        [5, CONFIRM_SAID[-1]],
        changed(CONFIRM_SAID, more=1),
    ],
)
def test_a_confirm_with_a_wrong_proof_is_refused(confirm: Word) -> None:
    answering = acceptor()
    answering.verify(HELLO_SAID)
    assert answering.sign(WELCOME.to_header()) == WELCOME_SAID
    with pytest.raises(Refusal) as found:
        answering.verify(confirm)
    assert found.value.code == "secret"


def test_authenticated_refusal_is_trusted() -> None:
    dialling, answering = dialler(), acceptor()
    answering.verify(dialling.sign(HELLO.to_header()))
    no = answering.sign(Refusal("older_life", "why").to_header())
    for made_up in ([3, "older_life", "why"], [3, "older_life", "why", {}], [*no[:1], "self", *no[2:]]):
        assert not dialling.is_authentic(made_up)
    assert dialling.is_authentic(no)
    assert dialler(key=None).is_authentic([3, "older_life", "why", {}])


@pytest.mark.parametrize(
    ("theirs", "mine", "sentence"),
    [
        (None, KEY, "I have a cluster secret, and you showed none"),
        (KEY, None, "you have a cluster secret, and I have none"),
        (OTHER, KEY, "your cluster secret differs from mine"),
    ],
)
def test_refusal_explains_the_fix(theirs: ClusterKey | None, mine: ClusterKey | None, sentence: str) -> None:
    with pytest.raises(Refusal) as found:
        acceptor(key=mine).verify(dialler(key=theirs).sign(HELLO.to_header()))
    assert found.value.message.startswith(sentence)
    assert "give all nodes of the cluster the same --cluster-secret-file" in found.value.message


def test_a_key_shows_nothing_of_its_secret() -> None:
    assert SECRET.decode() not in repr(KEY) + str(vars(KEY))


def test_any_handshake_message_can_be_authenticated() -> None:
    """A node without an id sends its request in the third message, once the reply is known not to be a replay."""
    joining, answering = dialler(), acceptor()
    answering.verify(joining.sign([5, "plait join", {}]))
    joining.verify(answering.sign([6, {}]))
    ask = joining.sign([7, "rack-1", {}])
    answering.verify(ask)
    told = answering.sign([8, 4, ["n1", "n2"], {}])
    joining.verify(told)
    assert told[:2] == [8, 4]
    with pytest.raises(Refusal):
        acceptor(seed=11).verify(ask)


@pytest.mark.parametrize("secrets", [(SECRET,), (b"new",), (b"new", SECRET), (SECRET, b"new"), (b"newer", b"new")])
def test_one_shared_secret_is_enough_during_a_rotation(secrets):
    keys = [ClusterKey(b"new", SECRET), ClusterKey(*secrets)]
    for first, second in (keys, keys[::-1]):
        assert list(handshake(dialler(key=first), acceptor(key=second))[2][-1]) == [PROOF]


def test_rotation_admits_no_other_secret_or_changed_message():
    hello = dialler(key=ClusterKey(b"new", SECRET)).sign(HELLO.to_header())
    assert not acceptor(key=OTHER).is_authentic(hello)
    assert not acceptor(key=ClusterKey(b"new")).is_authentic(changed(hello, nonce=bytes(32)))
