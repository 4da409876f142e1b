"""Parsing and validation of stored password hashes, which plait/wire/passwords.py creates."""

from __future__ import annotations

import binascii
import hashlib
import hmac
import re
from base64 import b64decode
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass

from cluster.model.features import LEVEL_8, LEVEL_9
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
    with_one_spelling,
)

HASH_CHARACTERS_MAX = 256
"""For SCRAM-SHA-256 and one spelling. The keys of SCRAM-SHA-512 are twice as long."""
KEY_BYTES = {MECHANISM: 32, SHA_512: 64}

_BASE64 = "([A-Za-z0-9+/=]+)"
_KEYS = rf"\${_BASE64}:{_BASE64}"
_HASH_FORMAT = re.compile(rf"\$([1-9][0-9]{{3,6}}):{_BASE64}{_KEYS}(?:{_KEYS})?", re.ASCII)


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
    """Raises BadRequest without revealing the hash."""
    limit = HASH_CHARACTERS_MAX * (2 if mechanism == SHA_512 or has_two_spellings(password_hash) else 1)
    fits = len(password_hash) <= limit and password_hash.startswith(mechanism)
    parsed = _HASH_FORMAT.fullmatch(password_hash, len(mechanism)) if fits else None
    if parsed is not None and int(parsed[1]) <= ITERATIONS_MAX:
        with suppress(binascii.Error):
            salt, *keys = (b64decode(each, validate=True) for each in parsed.groups()[1:] if each)
            if salt and all(keys):
                return Verifier(salt, list(zip(keys[::2], keys[1::2], strict=True)), int(parsed[1]))
    raise BadRequest(f"the password hash is not in {mechanism} format; nothing was done")


def parse_pair(pair: str) -> dict[str, Verifier]:
    """Return the one or two verifiers, by mechanism. Raises BadRequest."""
    sha256, sha512 = split_pair(pair)
    verifiers = {MECHANISM: parse_hash(sha256)}
    if sha512:
        verifiers[SHA_512] = parse_hash(sha512, SHA_512)
    return verifiers


def readable_at(level: int, pair: str) -> str:
    """Return as much of a pair as the nodes at a feature level can read."""
    if level >= LEVEL_9:
        return pair
    sha256, _ = split_pair(pair)
    return sha256 if level >= LEVEL_8 else with_one_spelling(sha256)


def is_same_password(one: str, other: str, mechanism: str) -> bool:
    """Compare two hashes, of which one may lack a spelling. Hashes with different salts never match."""
    if not (is_scram(one) and is_scram(other)):
        return one == other
    return not set(parse_hash(one, mechanism).keys).isdisjoint(parse_hash(other, mechanism).keys)


def check_hash(password_hash: str) -> str:
    """Validate and return a password hash. Raises BadRequest."""
    (parse_imported if is_imported(password_hash) else parse_hash)(password_hash)
    return password_hash


def is_imported(password_hash: str) -> bool:
    return password_hash.startswith(IMPORTED)


def is_scram(password_hash: str) -> bool:
    return bool(password_hash) and not is_imported(password_hash)


def has_two_spellings(password_hash: str) -> bool:
    return with_one_spelling(password_hash) != password_hash


def completed_hash(password: str, stored: str, salt: bytes) -> str:
    """Return "" for a wrong password, and otherwise the hash with which all SCRAM clients can log in.

    `salt` is used unless `stored` is a verifier. This takes milliseconds, also without a hash.
    """
    verifier = parse_hash(stored) if is_scram(stored) else Verifier(salt, [], ITERATIONS)
    try:
        found = hash_spellings(spellings(password), verifier.salt, verifier.iterations)
    except BadRequest:
        return stored if is_imported(stored) and matches_imported(password, stored) else ""
    if is_imported(stored):
        return found if matches_imported(password, stored) else ""
    keys = parse_hash(found).keys
    if not any(hmac.compare_digest(one, other) for one, _ in keys for other, _ in verifier.keys):
        return ""
    return found if len(keys) > len(verifier.keys) else stored


def matches_imported(password: str, password_hash: str) -> bool:
    """Like RabbitMQ, this refuses the empty password whatever the hash."""
    algorithm, salt, digest = parse_imported(password_hash)
    found = hashlib.new(algorithm, salt + password.encode(errors="replace"), usedforsecurity=False).digest()
    return hmac.compare_digest(found, digest) and bool(password)


def derived_salt(key: bytes, source: str) -> bytes:
    """Return a salt that reveals nothing about `source`. No user name gives a decoy the same one."""
    return hmac.digest(key, b"\xff" + source.encode(), "sha256")[:SALT_BYTES]


def check_new_hash(pair: str, current: Mapping[str, Salting] | None = None) -> str:
    """Require the parameters that decoys have, so that no challenge reveals a real user. Raises BadRequest.

    The user's `current` saltings pass too, although Kafka's tools may have chosen them.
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
    return Verifier(digest[:SALT_BYTES], [(bytes(len(digest)), bytes(len(digest)))], ITERATIONS)
