"""Password hashing for SCRAM-SHA-256 (RFC 5802 and RFC 7677), shared by the SDK and the broker.

Hashes use PostgreSQL's format, `SCRAM-SHA-256$iterations:salt$StoredKey:ServerKey`. Hashing takes milliseconds and
the first call imports scramp, so call these functions in a thread. Never log or display a password or hash.

Kafka's clients hash a password's own bytes, and others apply SASLprep first. If that makes a difference, a second
`$StoredKey:ServerKey` follows, for the password's own bytes.
"""

from __future__ import annotations

import hmac
from base64 import b64decode, b64encode
from contextlib import suppress
from dataclasses import dataclass
from hashlib import pbkdf2_hmac, sha256

from plait.wire.errors import BadRequest

MECHANISM = "SCRAM-SHA-256"
ITERATIONS = 16_384
"""PBKDF2 rounds of a new password. RFC 7677 asks for at least 4,096."""
ITERATIONS_MAX = 1_000_000
"""Maximum PBKDF2 rounds, which bounds the cost of a login."""
SALT_BYTES = 16
PASSWORD_BYTES_MAX = 1_024
"""Maximum password length in UTF-8."""
TOKEN_CHARACTERS_MAX = 15_000
"""Leaves room for the rest of a login within the 16 KiB that gateways read before it."""
IMPORTED = "RABBITMQ$"
"""The prefix of a hash from RabbitMQ. Base64 of a salt and of the digest of that salt and the password follows."""
IMPORTED_SALT_BYTES = 4
IMPORTED_ALGORITHMS = {16: "md5", 32: "sha256", 64: "sha512"}
"""By the size of the digest."""


@dataclass(frozen=True, slots=True, repr=False)
class Keys:
    client: bytes
    stored: bytes
    server: bytes


def derive_keys(spelling: bytes, salt: bytes, iterations: int) -> Keys:
    salted = pbkdf2_hmac("sha256", spelling, salt, iterations)
    client = hmac.digest(salted, b"Client Key", "sha256")
    return Keys(client, sha256(client).digest(), hmac.digest(salted, b"Server Key", "sha256"))


def hash_password(password: str, salt: bytes, iterations: int = ITERATIONS) -> str:
    """Hash a new password. Raises BadRequest if it is invalid."""
    found = spellings(password)
    if min(password) < " ":
        raise BadRequest("the password has control characters or line breaks, which SASLprep prohibits")
    return hash_spellings(found, salt, iterations)


def hash_spellings(found: list[bytes], salt: bytes, iterations: int) -> str:
    keys = (derive_keys(each, salt, iterations) for each in found)
    pairs = b"$".join(b64encode(each.stored) + b":" + b64encode(each.server) for each in keys)
    return f"{MECHANISM}${iterations}:{b64encode(salt).decode()}${pairs.decode()}"


def with_one_spelling(password_hash: str) -> str:
    """Return the form that nodes below feature level 8 read."""
    return "$".join(password_hash.split("$")[:3])


def import_hash(algorithm: str, encoded: str) -> str:
    """Return the stored form of RabbitMQ's `hashing_algorithm` and `password_hash`. Raises BadRequest.

    Old exports name no algorithm, so the size decides. An empty hash stays empty, which disables password login.
    """
    if not encoded:
        return ""
    found, salt, digest = parse_imported(IMPORTED + encoded.strip())
    if algorithm.lower().removeprefix("rabbit_password_hashing_") not in ("", found):
        raise BadRequest(f"the hashing algorithm is {algorithm!r:.100}, but the hash has the size of {found}")
    return IMPORTED + b64encode(salt + digest).decode()


def parse_imported(password_hash: str) -> tuple[str, bytes, bytes]:
    """Return the algorithm, the salt and the digest. Raises BadRequest without revealing the hash."""
    with suppress(ValueError, KeyError):
        decoded = b64decode(password_hash.removeprefix(IMPORTED), validate=True)
        salt, digest = decoded[:IMPORTED_SALT_BYTES], decoded[IMPORTED_SALT_BYTES:]
        return IMPORTED_ALGORITHMS[len(digest)], salt, digest
    raise BadRequest("the password hash is not RabbitMQ's salted SHA-256, SHA-512 or MD5 hash in base64")


def normalize(text: str) -> str:
    """Apply SASLprep (RFC 4013). Return "" if it prohibits the text."""
    from scramp.utils import ScramException, saslprep  # type: ignore[import-untyped]  # no stubs

    with suppress(ScramException):
        return str(saslprep(text))
    return ""


def spellings(password: str) -> list[bytes]:
    """Return the one or two forms in which clients hash a password. Raises BadRequest."""
    with suppress(UnicodeError):
        if isinstance(password, str) and 0 < len(password.encode()) <= PASSWORD_BYTES_MAX:
            return [each.encode() for each in dict.fromkeys((normalize(password), password)) if each]
    raise BadRequest(f"a password must be text of 1 to {PASSWORD_BYTES_MAX:,} bytes in UTF-8")
