"""Password hashing for SCRAM (RFC 5802 and RFC 7677), shared by the SDK and the broker.

Hashes use PostgreSQL's format, `SCRAM-SHA-256$iterations:salt$StoredKey:ServerKey`. Hashing takes milliseconds and
the first call imports scramp, so call these functions in a thread. Never log or display a password or hash.

Most clients normalize a password with SASLprep before they hash it, but Kafka clients hash it unchanged. Each of
these two forms is called a "spelling". If they differ, the hash ends with a second `$StoredKey:ServerKey`, for the
unchanged spelling.

A request or command that sets a password has a pair: the SCRAM-SHA-256 hash, a space and the SCRAM-SHA-512 hash.
A password that was set below feature level 9 has only the first.
"""

from __future__ import annotations

import hashlib
import hmac
from base64 import b64decode, b64encode
from contextlib import suppress
from dataclasses import dataclass

from plait.wire.errors import BadRequest

MECHANISM = "SCRAM-SHA-256"
"""The default mechanism."""
SHA_512 = "SCRAM-SHA-512"
"""Only Kafka's clients use it."""
ALGORITHMS = {MECHANISM: "sha256", SHA_512: "sha512"}
ITERATIONS = 16_384
"""PBKDF2 rounds of a new password. RFC 7677 asks for at least 4,096."""
ITERATIONS_MAX = 1_000_000
"""Maximum PBKDF2 rounds, which bounds the cost of a login."""
SALT_BYTES = 16
PASSWORD_BYTES_MAX = 1_024
"""Maximum password length in UTF-8."""
TOKEN_CHARACTERS_MAX = 15_000
"""Maximum length of a token. A whole login must fit in the 16 KiB that gateways read before authentication."""
IMPORTED = "RABBITMQ$"
"""The prefix of a hash from RabbitMQ. The rest is base64(salt + digest(salt + password))."""
IMPORTED_SALT_BYTES = 4
IMPORTED_ALGORITHMS = {16: "md5", 32: "sha256", 64: "sha512"}
"""RabbitMQ's hash algorithms, by the size of the digest in bytes."""


@dataclass(frozen=True, slots=True, repr=False)
class Keys:
    client: bytes
    stored: bytes
    server: bytes


@dataclass(frozen=True, slots=True)
class Salting:
    salt: bytes
    iterations: int = ITERATIONS


def derive_keys(spelling: bytes, salt: bytes, iterations: int, mechanism: str = MECHANISM) -> Keys:
    algorithm = ALGORITHMS[mechanism]
    salted = hashlib.pbkdf2_hmac(algorithm, spelling, salt, iterations)
    client = hmac.digest(salted, b"Client Key", algorithm)
    return Keys(client, hashlib.new(algorithm, client).digest(), hmac.digest(salted, b"Server Key", algorithm))


def hash_password(password: str, salt: bytes, iterations: int = ITERATIONS, mechanism: str = MECHANISM) -> str:
    """Hash a new password. Raises BadRequest if it is invalid."""
    forms = spellings(password)
    has_control_characters = any(character < " " for character in password)
    if has_control_characters:
        raise BadRequest("the password has control characters or line breaks, which SASLprep prohibits")
    return hash_spellings(forms, salt, iterations, mechanism)


def hash_pair(password: str, sha256: Salting, sha512: Salting | None) -> str:
    """Hash a new password for each mechanism that has a salting. Raises BadRequest if it is invalid."""
    first = hash_password(password, sha256.salt, sha256.iterations)
    if sha512 is None:
        return first
    return join_pair(first, hash_password(password, sha512.salt, sha512.iterations, SHA_512))


def join_pair(sha256: str, sha512: str) -> str:
    return f"{sha256} {sha512}" if sha512 else sha256


def split_pair(pair: str) -> tuple[str, str]:
    """Return the hashes for SCRAM-SHA-256 and SCRAM-SHA-512. The second may be empty."""
    sha256, _, sha512 = pair.partition(" ")
    return (sha256, sha512) if sha256 and sha512 else (pair, "")


def hash_spellings(forms: list[bytes], salt: bytes, iterations: int, mechanism: str = MECHANISM) -> str:
    derived = (derive_keys(form, salt, iterations, mechanism) for form in forms)
    encoded = b"$".join(b64encode(form_keys.stored) + b":" + b64encode(form_keys.server) for form_keys in derived)
    return f"{mechanism}${iterations}:{b64encode(salt).decode()}${encoded.decode()}"


def import_hash(algorithm: str, encoded: str) -> str:
    """Return the stored form of RabbitMQ's `hashing_algorithm` and `password_hash`. Raises BadRequest.

    Old exports name no algorithm, so the size decides. An empty hash stays empty, which disables password login.
    """
    if not encoded:
        return ""
    detected, salt, digest = parse_imported(IMPORTED + encoded.strip())
    if algorithm.lower().removeprefix("rabbit_password_hashing_") not in ("", detected):
        raise BadRequest(f"the hashing algorithm is {algorithm!r:.100}, but the hash has the size of {detected}")
    return IMPORTED + b64encode(salt + digest).decode()


def parse_imported(password_hash: str) -> tuple[str, bytes, bytes]:
    """Return the algorithm, the salt and the digest. Raises BadRequest without revealing the hash."""
    with suppress(ValueError, KeyError):
        decoded = b64decode(password_hash.removeprefix(IMPORTED), validate=True)
        salt = decoded[:IMPORTED_SALT_BYTES]
        digest = decoded[IMPORTED_SALT_BYTES:]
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
            normalized = normalize(password)
            if normalized and normalized != password:
                return [normalized.encode(), password.encode()]
            return [password.encode()]
    raise BadRequest(f"a password must be text of 1 to {PASSWORD_BYTES_MAX:,} bytes in UTF-8")
