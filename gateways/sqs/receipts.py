"""Receipt handles. A handle names a lease in the replicated state, so any node accepts it, even after a restart.

Its checksum catches damaged handles and those of other clusters or subscriptions. It is no secret: settling
needs the same permission as receiving.
"""

from __future__ import annotations

from binascii import a2b_base64, b2a_base64
from hashlib import blake2s
from struct import Struct
from typing import NamedTuple

_VERSION = 1
_FIELDS = Struct(">BQIQQQ")
_CHECKSUM_BYTES = 5
"""Makes the size a multiple of three, so that the text needs no padding."""
_TO_URL_SAFE = bytes.maketrans(b"+/", b"-_")
_FROM_URL_SAFE = bytes.maketrans(b"-_", b"+/")


class Receipt(NamedTuple):
    topic_id: int
    partition: int
    offset: int
    lease_id: int
    leased_ms: int


def encode_receipt(receipt: Receipt, scope: str) -> str:
    fields = _FIELDS.pack(_VERSION, *receipt)
    return b2a_base64(fields + _checksum(fields, scope), newline=False).translate(_TO_URL_SAFE).decode()


def decode_receipt(handle: str, scope: str) -> Receipt | None:
    """Return None if the handle was not issued in this scope."""
    try:
        data = a2b_base64(handle.encode().translate(_FROM_URL_SAFE), strict_mode=True)
    except ValueError:
        return None
    fields, checksum = data[: _FIELDS.size], data[_FIELDS.size :]
    if checksum != _checksum(fields, scope):
        return None
    version, *numbers = _FIELDS.unpack(fields)
    return Receipt(*numbers) if version == _VERSION and max(numbers) < 1 << 62 else None


def _checksum(fields: bytes, scope: str) -> bytes:
    return blake2s(fields + scope.encode(), digest_size=_CHECKSUM_BYTES).digest()
