"""Password hashing for SCRAM-SHA-256 and SASL PLAIN.

Hashes use PostgreSQL's pg_authid format, `SCRAM-SHA-256$iterations:salt$StoredKey:ServerKey` (RFC 5802, section
3). A plaintext password is verified by hashing it again. The caller supplies the salt, so that state machines stay
deterministic. Never log or display a password or hash.
"""

from __future__ import annotations

import binascii
import hmac
import re
from base64 import b64decode, b64encode
from hashlib import pbkdf2_hmac, sha256

from plait.wire.errors import BadRequest

ITERATIONS_DEFAULT = 16_384
"""PBKDF2 rounds for a new password. SCRAM clients also run them. RFC 7677 asks for at least 4,096."""
ITERATIONS_MAX = 1_000_000
"""Maximum PBKDF2 rounds of a stored hash, which bounds the cost of each verification."""
SALT_BYTES = 16
PASSWORD_BYTES_MAX = 1_024
"""Maximum password length in UTF-8."""
HASH_CHARACTERS_MAX = 256
MECHANISM = "SCRAM-SHA-256"

_BASE64 = "([A-Za-z0-9+/=]+)"
_HASH_FORMAT = re.compile(rf"SCRAM-SHA-256\$([1-9][0-9]{{3,6}}):{_BASE64}\${_BASE64}:{_BASE64}", re.ASCII)


def hash_password(password: str, salt: bytes, iterations: int = ITERATIONS_DEFAULT) -> str:
    """Hash a password, which takes milliseconds. Raises BadRequest if the password is invalid."""
    try:
        plain = password.encode()
    except UnicodeEncodeError:
        plain = b""
    if not 0 < len(plain) <= PASSWORD_BYTES_MAX:
        raise BadRequest(f"a password must be 1 to {PASSWORD_BYTES_MAX:,} bytes in UTF-8; nothing was done")
    salted = pbkdf2_hmac("sha256", plain, salt, iterations)
    stored = sha256(hmac.digest(salted, b"Client Key", "sha256")).digest()
    server = hmac.digest(salted, b"Server Key", "sha256")
    return f"{MECHANISM}${iterations}:{_base64(salt)}${_base64(stored)}:{_base64(server)}"


def check_hash(password_hash: str) -> str:
    """Validate and return a password hash. Raises BadRequest without revealing the hash."""
    parsed = _HASH_FORMAT.fullmatch(password_hash) if len(password_hash) <= HASH_CHARACTERS_MAX else None
    if parsed is None or int(parsed[1]) > ITERATIONS_MAX or not all(map(_is_base64, parsed.groups()[1:])):
        raise BadRequest("the password hash is not in SCRAM-SHA-256 format; nothing was done")
    return password_hash


def verify_password(password: str, password_hash: str) -> bool:
    """Verify a password with a constant-time comparison. Takes milliseconds. An empty hash never matches."""
    parsed = _HASH_FORMAT.fullmatch(password_hash)
    if parsed is None:
        return False
    try:
        computed = hash_password(password, b64decode(parsed[2]), int(parsed[1]))
    except BadRequest:
        return False
    return hmac.compare_digest(computed.encode(), password_hash.encode())


def _base64(data: bytes) -> str:
    return b64encode(data).decode()


def _is_base64(text: str) -> bool:
    try:
        return len(b64decode(text, validate=True)) > 0
    except binascii.Error:
        return False
