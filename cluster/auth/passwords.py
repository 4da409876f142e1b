"""Parsing and validation of stored password hashes, which plait/wire/passwords.py creates."""

from __future__ import annotations

import binascii
import hashlib
import hmac
import re
from base64 import b64decode
from contextlib import suppress
from dataclasses import dataclass

from plait.wire.errors import BadRequest
from plait.wire.passwords import (
    IMPORTED,
    ITERATIONS,
    ITERATIONS_MAX,
    MECHANISM,
    SALT_BYTES,
    hash_spellings,
    parse_imported,
    spellings,
    with_one_spelling,
)

SHA_512 = "SCRAM-SHA-512"
HASH_CHARACTERS_MAX = 256
"""For SCRAM-SHA-256 and one spelling. The keys of SCRAM-SHA-512 are twice as long."""
KEY_BYTES = 32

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


def check_new_hash(password_hash: str) -> str:
    """Require the parameters that decoys have, so that no challenge reveals a real user. Raises BadRequest."""
    parsed = parse_hash(password_hash)
    sizes = len(parsed.salt), {len(key) for pair in parsed.keys for key in pair}
    if parsed.iterations != ITERATIONS or sizes != (SALT_BYTES, {KEY_BYTES}):
        raise BadRequest(
            f"a password hash must have {ITERATIONS} iterations, a salt of {SALT_BYTES} bytes and keys of "
            f"{KEY_BYTES} bytes; nothing was done"
        )
    return password_hash


def decoy(key: bytes, user: str, mechanism: str = MECHANISM) -> Verifier:
    """Return a verifier for an unknown user. Like a real one, its salt is the same on every node and attempt."""
    digest = hmac.digest(key, user.encode(), "sha512" if mechanism == SHA_512 else "sha256")
    return Verifier(digest[:SALT_BYTES], [(bytes(len(digest)), bytes(len(digest)))], ITERATIONS)
