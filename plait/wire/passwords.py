"""Password hashing for SCRAM-SHA-256 (RFC 5802 and RFC 7677), shared by the SDK and the broker.

Hashes use PostgreSQL's format, `SCRAM-SHA-256$iterations:salt$StoredKey:ServerKey`. Hashing takes milliseconds and
the first call imports scramp, so call these functions in a thread. Never log or display a password or hash.
"""

from __future__ import annotations

import hmac
from base64 import b64encode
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


@dataclass(frozen=True, slots=True, repr=False)
class Keys:
    client: bytes
    stored: bytes
    server: bytes


def derive_keys(password: str, salt: bytes, iterations: int) -> Keys:
    """Raises BadRequest if the password is invalid."""
    salted = pbkdf2_hmac("sha256", _prepare(password), salt, iterations)
    client = hmac.digest(salted, b"Client Key", "sha256")
    return Keys(client, sha256(client).digest(), hmac.digest(salted, b"Server Key", "sha256"))


def hash_password(password: str, salt: bytes, iterations: int = ITERATIONS) -> str:
    """Raises BadRequest if the password is invalid."""
    keys = derive_keys(password, salt, iterations)
    salt_text, stored, server = (b64encode(each).decode() for each in (salt, keys.stored, keys.server))
    return f"{MECHANISM}${iterations}:{salt_text}${stored}:{server}"


def normalize(text: str) -> str:
    """Apply SASLprep (RFC 4013). Return "" if it prohibits the text."""
    from scramp.utils import ScramException, saslprep  # type: ignore[import-untyped]  # no stubs

    with suppress(ScramException):
        return str(saslprep(text))
    return ""


def _prepare(password: str) -> bytes:
    if not isinstance(password, str) or not 0 < len(password.encode(errors="replace")) <= PASSWORD_BYTES_MAX:
        raise BadRequest(f"a password must be text of 1 to {PASSWORD_BYTES_MAX:,} bytes in UTF-8")
    if prepared := normalize(password):
        return prepared.encode()
    raise BadRequest(
        "the password has characters that SASLprep prohibits, such as control characters, line breaks or emoji"
    )
