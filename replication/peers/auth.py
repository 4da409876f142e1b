"""Mutual authentication of peer handshakes with the cluster secret, which is never transmitted.

    dialer ── HELLO    {nonce d, proof of HELLO} ──────────> acceptor
           <── WELCOME {nonce a, proof of HELLO, WELCOME} ──
           ── CONFIRM  {proof of HELLO, WELCOME, CONFIRM} ──>

    proof = HMAC-SHA-256(key, sender's role + a zero byte + all earlier messages + this one without its proof)

A proof is valid for one message of one connection, so it cannot be reflected, redirected or attached to other
content. Only the first message can be replayed, so any action that is unsafe to repeat must wait for the third. An
acceptor sends no proof to an unauthenticated dialer, who could use it to guess the secret offline.

During a rotation a node has two keys. Its first message has a proof for each, and the rest of the handshake uses
one that both sides have. The previous secret may be NO_SECRET. The node then also accepts a handshake without a
valid proof, and leaves out the previous key's proof, so that nodes without a secret accept its own handshakes.

A handshake message is a list that ends with a map of extras. Each side creates one `Authenticator` per connection
and passes messages through `sign` and `verify` in order. Later traffic is not authenticated.
"""

from __future__ import annotations

import hashlib
import hmac
import re
from functools import lru_cache
from random import Random
from typing import Any

from plait.wire.native.frames import encode_plain
from replication.peers.protocol import Refusal

NONCE = "nonce"
"""Name of the handshake field that holds each side's random nonce."""
PROOF = "proof"
"""Name of the handshake field that holds the HMAC of the messages so far."""
NEXT_PROOF = "next_proof"
"""Name of the field with the HMAC under the new key, during a rotation. It is part of what PROOF signs."""
SECRET = "secret"
"""Refusal code for a wrong, missing or unexpected cluster secret."""
DIALER = "dialler"
ACCEPTOR = "acceptor"

NO_SECRET = b"none"
"""The previous secret of a cluster that is getting its first one. It is too short to be a real one."""
GENERATED_PREFIX = "plait-generated-"
"""Followed by 256 random bits in hexadecimal, this is a secret that a broker has made."""
_GENERATED = re.compile(f"{GENERATED_PREFIX}[0-9a-f]{{64}}".encode())

NONCE_BYTES = 32
SCRYPT_BYTES_MAX = 64 << 20
"""Memory limit for key derivation, which runs once and takes 16 MiB for about 60 ms."""
SCRYPT_COST = 1 << 14
"""scrypt cost (RFC 7914), which slows down guessing the secret from captured handshakes."""
_SALT = b"plait: cluster secret, version 1"
_FIX_HINT = (
    "give all nodes of the cluster the same --cluster-secret-file (or --cluster-secret); a node that has made "
    "its own keeps it in the file cluster-secret of its data directory; the connection ends"
)


class ClusterKey:
    """A key derived from the cluster secret. Its repr reveals neither the key nor the secret."""

    def __init__(self, secret: bytes, previous: bytes = b"") -> None:
        assert secret, "the cluster secret must not be empty"
        self._key = _derive_key(secret)
        self.is_optional = previous == NO_SECRET
        """Whether peers without the secret are accepted too."""
        self.accepted: list[ClusterKey] = [self]
        """The keys that this node accepts. During a rotation, the previous one comes first."""
        if previous and not self.is_optional:
            self.accepted.insert(0, ClusterKey(previous))

    def proof(self, role: str, transcript: bytes) -> bytes:
        return hmac.digest(self._key, b"%b\0%b" % (role.encode(), transcript), "sha256")

    def fingerprint(self) -> str:
        """Return a short text by which an operator can tell two secrets apart."""
        return self.proof("fingerprint", b"")[:4].hex()

    def verify(self, role: str, transcript: bytes, proof: object) -> bool:
        """Verify a proof in constant time."""
        return type(proof) is bytes and hmac.compare_digest(proof, self.proof(role, transcript))

    def nonce(self, random: Random) -> bytes:
        """Return a fresh nonce that does not reveal the state of `random`."""
        return self.proof(NONCE, random.randbytes(NONCE_BYTES))


class Authenticator:
    """Signs outgoing and verifies incoming messages for one side of a handshake.

    Without a key, it leaves outgoing messages unchanged and rejects incoming ones that carry a proof.
    `requires_key` overrides an optional key. A peer without the key is then refused with the code `refusal`.
    """

    def __init__(
        self, key: ClusterKey | None, role: str, random: Random, requires_key: bool = False, refusal: str = SECRET
    ) -> None:
        self._keys = key.accepted if key is not None else []
        self._is_optional = key is not None and key.is_optional and not requires_key
        self._refusal = refusal
        self._role = role
        self._nonce = key.nonce(random) if key is not None else b""
        self._nonce_sent = False
        self._peer_verified = False
        self._transcript = b""

    def sign(self, message: list[Any]) -> list[Any]:
        """Return the message with an HMAC added. The accepting node signs only after authenticating its peer."""
        if not self._keys or (self._role == ACCEPTOR and not self._peer_verified):
            return message
        *fields, given_extras = message
        extras = dict(given_extras)
        if not self._nonce_sent:
            self._nonce_sent = True
            extras[NONCE] = self._nonce
        is_rotating = len(self._keys) > 1  # the keys are then [previous, new]
        if is_rotating:  # NEXT_PROOF is added first, so that PROOF signs it too
            extras[NEXT_PROOF] = self._keys[1].proof(self._role, self._transcript_with(fields, extras))
        name = NEXT_PROOF if self._is_optional else PROOF  # a node without a secret ignores NEXT_PROOF
        extras[name] = self._keys[0].proof(self._role, self._transcript_with(fields, extras))
        signed = [*fields, extras]
        self._transcript += encode_plain(signed)
        return signed

    def verify(self, message: list[Any]) -> None:
        """Verify a received message. Raises Refusal if authentication fails."""
        error = self._verification_error(message)
        if error:
            raise Refusal(self._refusal, error)

    def is_authentic(self, message: list[Any]) -> bool:
        """Verify a received message and return the result instead of raising."""
        return not self._verification_error(message)

    def _transcript_with(self, fields: list[Any], extras: dict[str, Any]) -> bytes:
        """Return what a proof signs: all earlier messages, and then this one."""
        return self._transcript + encode_plain([*fields, extras])

    def _verification_error(self, message: list[Any]) -> str:
        """Return why a message is refused, or "" if it is authentic. Later messages use the key that matched."""
        extras = message[-1] if message and type(message[-1]) is dict else {}
        if not self._keys:
            return f"you have a cluster secret, and I have none: {_FIX_HINT}" if PROOF in extras else ""
        unsigned = dict(extras)
        peer_role = DIALER if self._role == ACCEPTOR else ACCEPTOR
        # One valid proof is enough. PROOF signs the message with NEXT_PROOF still in it, and NEXT_PROOF signs it
        # with neither. So each is removed from `unsigned` just before it is checked, in this order.
        for name in (PROOF, NEXT_PROOF):
            proof = unsigned.pop(name, None)
            for key in self._keys:
                if key.verify(peer_role, self._transcript_with(message[:-1], unsigned), proof):
                    self._transcript += encode_plain(message)
                    self._keys = [key]
                    self._peer_verified = True
                    return ""
        if self._is_optional and PROOF not in extras:
            self._keys = []  # the rest of the handshake is not signed
            return ""
        if PROOF not in extras and NEXT_PROOF not in extras:
            return f"I have a cluster secret, and you showed none: {_FIX_HINT}"
        return f"your cluster secret differs from mine: {_FIX_HINT}"


@lru_cache(maxsize=8)
def _derive_key(secret: bytes) -> bytes:
    if _GENERATED.fullmatch(secret):  # it cannot be guessed, so a start need not pay for scrypt
        return hmac.digest(secret, _SALT, "sha256")
    return hashlib.scrypt(secret, salt=_SALT, n=SCRYPT_COST, r=8, p=1, maxmem=SCRYPT_BYTES_MAX, dklen=32)
