"""Parsing and validation of stored password hashes, which plait/wire/passwords.py creates.

A stored hash is a SCRAM verifier, `MECHANISM$iterations:salt$StoredKey:ServerKey`, or was *imported* from
RabbitMQ. An empty hash matches no password. The constant `MECHANISM` is SCRAM-SHA-256.

- A *spelling* is the bytes that a client hashes: the password as it is, or after SASLprep. If the two differ, a
  verifier has keys for both.
- A *pair* is the SCRAM-SHA-256 and the SCRAM-SHA-512 hash of one password, in one string.
- A *decoy* is a made-up verifier for an unknown user, so that a login does not reveal who exists.
"""

from __future__ import annotations

import binascii
import hashlib
import hmac
import re
from base64 import b64decode
from collections.abc import Mapping
from dataclasses import dataclass

from plait.wire.errors import BadRequest
from plait.wire.passwords import (
    IMPORTED,
    ITERATIONS,
    ITERATIONS_MAX,
    MECHANISM,
    SALT_BYTES,
    SHA_512,
    Salting,
    hash_spellings,
    parse_imported,
    spellings,
    split_pair,
)

HASH_CHARACTERS_MAX = 256
"""For SCRAM-SHA-256 and one spelling. The keys of SCRAM-SHA-512 are twice as long."""
KEY_BYTES = {MECHANISM: 32, SHA_512: 64}

_BASE64 = "([A-Za-z0-9+/=]+)"
_KEYS = rf"\${_BASE64}:{_BASE64}"
_ITERATIONS = "([1-9][0-9]{3,6})"
_HASH_FORMAT = re.compile(rf"\${_ITERATIONS}:{_BASE64}{_KEYS}(?:{_KEYS})?", re.ASCII)
"""What follows the mechanism: `$iterations:salt`, and then `$StoredKey:ServerKey` for one or two spellings."""


@dataclass(frozen=True, slots=True, repr=False)
class Verifier:
    """What a SCRAM server knows about a password."""

    salt: bytes
    keys: list[tuple[bytes, bytes]]
    """StoredKey and ServerKey of each spelling."""
    iterations: int

    @property
    def salting(self) -> Salting:
        return Salting(self.salt, self.iterations)


def parse_hash(password_hash: str, mechanism: str = MECHANISM) -> Verifier:
    """Parse a SCRAM verifier. Raises BadRequest without revealing the hash."""
    verifier = _parse_verifier(password_hash, mechanism)
    if verifier is None:
        raise BadRequest(f"the password hash is not in {mechanism} format; nothing was done")
    return verifier


def _parse_verifier(password_hash: str, mechanism: str) -> Verifier | None:
    limit = HASH_CHARACTERS_MAX
    if mechanism == SHA_512 or has_two_spellings(password_hash):
        limit *= 2
    if len(password_hash) > limit or not password_hash.startswith(mechanism):
        return None
    parsed = _HASH_FORMAT.fullmatch(password_hash, pos=len(mechanism))
    if parsed is None:
        return None
    iterations, *base64_fields = parsed.groups()
    try:
        # The last two fields are None if there is only one spelling.
        salt, *keys = [b64decode(field, validate=True) for field in base64_fields if field]
    except binascii.Error:
        return None
    if int(iterations) > ITERATIONS_MAX or not salt or not all(keys):
        return None
    stored_keys = keys[::2]
    server_keys = keys[1::2]
    return Verifier(salt, list(zip(stored_keys, server_keys, strict=True)), int(iterations))


def parse_pair(pair: str) -> dict[str, Verifier]:
    """Return the one or two verifiers, by mechanism. Raises BadRequest."""
    sha256, sha512 = split_pair(pair)
    verifiers = {MECHANISM: parse_hash(sha256)}
    if sha512:
        verifiers[SHA_512] = parse_hash(sha512, SHA_512)
    return verifiers


def is_same_password(one: str, other: str, mechanism: str) -> bool:
    """Compare two hashes, of which one may lack a spelling. Hashes with different salts never match."""
    if not (is_scram(one) and is_scram(other)):
        return one == other
    shared_keys = set(parse_hash(one, mechanism).keys).intersection(parse_hash(other, mechanism).keys)
    return bool(shared_keys)


def check_hash(password_hash: str) -> str:
    """Validate and return a password hash. Raises BadRequest."""
    if is_imported(password_hash):
        parse_imported(password_hash)
    else:
        parse_hash(password_hash)
    return password_hash


def is_imported(password_hash: str) -> bool:
    return password_hash.startswith(IMPORTED)


def is_scram(password_hash: str) -> bool:
    return bool(password_hash) and not is_imported(password_hash)


def has_two_spellings(password_hash: str) -> bool:
    spellings = password_hash.split("$")[2:]  # after the mechanism and `iterations:salt`
    return len(spellings) > 1


def completed_hash(password: str, stored: str, salt: bytes) -> str:
    """Check a password against its `stored` hash. Return "" if it is wrong, and otherwise the hash to store.

    That is a verifier for all spellings, with which every SCRAM client can log in. So an imported hash is replaced
    by a new verifier with `salt`, and a verifier that lacks a spelling is completed and keeps its own salt.

    The password is hashed even if `stored` is empty, so this always takes milliseconds.
    """
    verifier = parse_hash(stored) if is_scram(stored) else Verifier(salt, keys=[], iterations=ITERATIONS)
    try:
        computed = hash_spellings(spellings(password), verifier.salt, verifier.iterations)
    except BadRequest:  # SCRAM cannot take this password, but RabbitMQ may have accepted it
        return stored if is_imported(stored) and matches_imported(password, stored) else ""
    if is_imported(stored):
        return computed if matches_imported(password, stored) else ""
    keys = parse_hash(computed).keys
    for computed_key, _ in keys:
        if any(hmac.compare_digest(computed_key, stored_key) for stored_key, _ in verifier.keys):
            adds_spelling = len(keys) > len(verifier.keys)
            return computed if adds_spelling else stored
    return ""


def matches_imported(password: str, password_hash: str) -> bool:
    """Check a password against a hash from RabbitMQ. As there, an empty password never matches."""
    algorithm, salt, digest = parse_imported(password_hash)
    computed = hashlib.new(algorithm, salt + password.encode(errors="replace"), usedforsecurity=False).digest()
    return hmac.compare_digest(computed, digest) and bool(password)


def derived_salt(key: bytes, source: str) -> bytes:
    """Return a salt that reveals nothing about `source`.

    `decoy` hashes user names with the same key. No UTF-8 text begins with the byte 0xFF, so this prefix keeps the
    two kinds of salt apart.
    """
    return hmac.digest(key, b"\xff" + source.encode(), "sha256")[:SALT_BYTES]


def check_new_hash(pair: str, current: Mapping[str, Salting] | None = None) -> str:
    """Validate and return a new pair of hashes. Raises BadRequest.

    A SCRAM challenge shows the salt and the iteration count. So each hash must have the same count and salt size
    as a decoy, or the challenge would reveal that the user exists. A hash may also keep the user's `current` salt
    and count, which can differ if Kafka's tools chose them.
    """
    for mechanism, verifier in parse_pair(pair).items():
        is_like_decoy = verifier.iterations == ITERATIONS and len(verifier.salt) == SALT_BYTES
        is_current = current is not None and verifier.salting == current[mechanism]
        key_sizes = {len(key) for keys in verifier.keys for key in keys}
        if not (is_like_decoy or is_current) or key_sizes != {KEY_BYTES[mechanism]}:
            raise BadRequest(
                f"a password hash must have {ITERATIONS} iterations, a salt of {SALT_BYTES} bytes and keys of "
                f"{KEY_BYTES[mechanism]} bytes; nothing was done"
            )
    return pair


def decoy(key: bytes, user: str, mechanism: str = MECHANISM) -> Verifier:
    """Return a verifier for an unknown user. Like a real one, its salt is the same on every node and attempt."""
    digest = hmac.digest(key, user.encode(), "sha512" if mechanism == SHA_512 else "sha256")
    zero_key = bytes(len(digest))
    return Verifier(digest[:SALT_BYTES], [(zero_key, zero_key)], ITERATIONS)
