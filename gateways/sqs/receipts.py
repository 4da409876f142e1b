"""Receipt handles. A handle names a lease in the replicated state, so any node accepts it, even after a restart.

Its checksum catches damaged handles and those of other clusters or subscriptions. It is no secret: settling
needs the same permission as receiving.
"""

from __future__ import annotations

from base64 import b64decode, urlsafe_b64encode
from hashlib import blake2s
from struct import Struct
from typing import NamedTuple

_VERSION = 1
_FIELDS = Struct(">BQIQQQ")
_CHECKSUM_BYTES = 5
"""Makes the size a multiple of three, so that the text needs no padding."""


class Receipt(NamedTuple):
    topic_id: int
    partition: int
    offset: int
    lease_id: int
    leased_ms: int


def encode_receipt(receipt: Receipt, scope: str) -> str:
    fields = _FIELDS.pack(_VERSION, *receipt)
    return urlsafe_b64encode(fields + _checksum(fields, scope)).decode()


def decode_receipt(handle: str, scope: str) -> Receipt | None:
    """Return None if the handle was not issued in this scope."""
    try:
        data = b64decode(handle, b"-_", validate=True)
    except ValueError:
        return None
    fields, checksum = data[: _FIELDS.size], data[_FIELDS.size :]
    if checksum != _checksum(fields, scope):
        return None
    version, *numbers = _FIELDS.unpack(fields)
    return Receipt(*numbers) if version == _VERSION and max(numbers) < 1 << 62 else None


def _checksum(fields: bytes, scope: str) -> bytes:
    return blake2s(fields + scope.encode(), digest_size=_CHECKSUM_BYTES).digest()
