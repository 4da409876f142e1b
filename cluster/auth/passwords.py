"""Passwords, as they are kept: nobody can read one back, and two mechanisms can check it.

    password, salt ──PBKDF2──> SaltedPassword ──> SCRAM-SHA-256$iterations:salt$StoredKey:ServerKey

The form is that of PostgreSQL's pg_authid, and what is in it is what RFC 5802 (3) says a server of SCRAM keeps; a
password that is sent as it is (SASL PLAIN) is checked by hashing it again. Pure: the salt is drawn outside, so
that no state machine ever does. Neither a password nor its hash is to be logged or shown.
"""

from __future__ import annotations

import binascii
import hmac
import re
from base64 import b64decode, b64encode
from hashlib import pbkdf2_hmac, sha256

from plait.wire.errors import BadRequest

ITERATIONS_DEFAULT = 16_384
"""Rounds of PBKDF2 for a new password: clients of SCRAM count them too (RFC 7677: at least 4,096)."""
ITERATIONS_MAX = 1_000_000
"""Rounds of PBKDF2 that a hash may ask for: they are paid with each check."""
SALT_BYTES = 16
"""Bytes of a salt."""
PASSWORD_BYTES_MAX = 1_024
"""Bytes of a password, in UTF-8."""
HASH_CHARACTERS_MAX = 256
"""Characters of a hash as it is kept."""
MECHANISM = "SCRAM-SHA-256"

_BASE64 = "([A-Za-z0-9+/=]+)"
_FORM = re.compile(rf"SCRAM-SHA-256\$([1-9][0-9]{{3,6}}):{_BASE64}\${_BASE64}:{_BASE64}", re.ASCII)


def hashed(password: str, salt: bytes, iterations: int = ITERATIONS_DEFAULT) -> str:
    """The hash to keep. Takes some milliseconds. Raises BadRequest for what cannot be a password."""
    try:
        plain = password.encode()
    except UnicodeEncodeError:
        plain = b""
    if not 0 < len(plain) <= PASSWORD_BYTES_MAX:
        raise BadRequest(f"a password has 1 to {PASSWORD_BYTES_MAX:,} bytes in UTF-8; nothing was done")
    salted = pbkdf2_hmac("sha256", plain, salt, iterations)
    stored = sha256(hmac.digest(salted, b"Client Key", "sha256")).digest()
    server = hmac.digest(salted, b"Server Key", "sha256")
    return f"{MECHANISM}${iterations}:{_text(salt)}${_text(stored)}:{_text(server)}"


def check_hash(kept: str) -> str:
    """The hash, if it is one. Raises BadRequest, and does not show it."""
    found = _FORM.fullmatch(kept) if len(kept) <= HASH_CHARACTERS_MAX else None
    if found is None or int(found[1]) > ITERATIONS_MAX or not all(map(_is_base64, found.groups()[1:])):
        raise BadRequest("what is to be kept of a password is not in the form of a hash; nothing was done")
    return kept


def matches(password: str, kept: str) -> bool:
    """Whether that is the password; False where none is kept. Takes some milliseconds, always the same number."""
    found = _FORM.fullmatch(kept)
    if found is None:
        return False
    try:
        again = hashed(password, b64decode(found[2]), int(found[1]))
    except BadRequest:
        return False
    return hmac.compare_digest(again.encode(), kept.encode())


def _text(data: bytes) -> str:
    return b64encode(data).decode()


def _is_base64(text: str) -> bool:
    try:
        return len(b64decode(text, validate=True)) > 0
    except binascii.Error:
        return False
