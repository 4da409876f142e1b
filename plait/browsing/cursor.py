"""The text form of a scan's position."""

from __future__ import annotations

import base64
import zlib
from collections.abc import Sequence
from itertools import accumulate, pairwise
from typing import Annotated

import msgspec

from plait.browsing.source import OFFSET_MAX
from plait.wire.errors import BadRequest, NotFound

DECODED_BYTES_MAX = 1 << 20
Position = tuple[int, int]
"""A partition's offset to resume at, and the timestamp reached there or UNREAD."""
UNREAD = -2
"""Less than every timestamp."""
_Offset = Annotated[int, msgspec.Meta(ge=0, le=OFFSET_MAX)]
_DECODER = msgspec.msgpack.Decoder(tuple[str, int, list[_Offset], list[int]])


def format_positions(order: str, topic_id: int, positions: Sequence[Position]) -> str:
    """Encode one position per partition, compactly enough for a URL."""
    times = [min(time_ms, 1 << 62) for _, time_ms in positions]
    differences = [after - before for before, after in pairwise([0, *times])]
    encoded = msgspec.msgpack.encode((order[0], topic_id, [offset for offset, _ in positions], differences))
    # The letter keeps a cursor from starting with "-", which a command line would take for a flag.
    return order[0] + base64.urlsafe_b64encode(zlib.compress(encoded, wbits=-15)).decode().rstrip("=")


def parse_positions(order: str, topic_id: int, cursor: str) -> list[Position]:
    """Raises BadRequest, or NotFound if the cursor's offsets are those of another queue or topic."""
    try:
        encoded = base64.urlsafe_b64decode(cursor[1:] + "==")
        letter, its_id, offsets, differences = _DECODER.decode(
            zlib.decompressobj(-15).decompress(encoded, DECODED_BYTES_MAX)
        )
        if its_id != topic_id:
            raise NotFound(
                "the cursor is from another queue or topic, or this one was deleted and created again; "
                "start again without a cursor"
            )
        if letter == order[0]:
            return list(zip(offsets, accumulate(differences), strict=True))
    except (ValueError, zlib.error, msgspec.DecodeError):
        pass
    raise _invalid(cursor)


def parse_place(cursor: str) -> tuple[int, int | None]:
    """Parse PARTITION, PARTITION:OFFSET or the SDK's PARTITION:PRIORITY:OFFSET. Raises BadRequest."""
    parts = cursor.split(":")
    if len(parts) > 3:
        raise _invalid(cursor)
    if not all(each.isascii() and each.isdigit() and len(each) < 20 and int(each) <= OFFSET_MAX for each in parts):
        raise _invalid(cursor)
    return int(parts[0]), int(parts[-1]) if len(parts) > 1 else None


def _invalid(cursor: str) -> BadRequest:
    return BadRequest(f"{cursor!r:.100} is not a cursor for this order; pass `after` from the previous page")
