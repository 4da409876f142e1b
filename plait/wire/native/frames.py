"""Framing of the native protocol.

    | total length u32 | head length u16 | head: a CBOR array | raw payload |

Lengths are big-endian, and the total excludes its own four bytes. The head holds the message's fields (see
`declaration`). Payloads, such as record batches, bypass CBOR.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import chain
from struct import Struct
from typing import Any

import cbor2

from plait.wire import Buffer
from plait.wire.errors import BadRequest

HEAD_BYTES_MAX = 0xFFFF
"""Maximum size of a frame's head, the CBOR array of fields before the payload."""
HEAD_DEPTH_MAX = 8
"""Maximum nesting depth of lists and maps in a frame head."""
FRAME_BYTES_MAX = 16 << 20
"""Default limit on a frame's total length field."""

_BOTH_LENGTHS = Struct(">IH")
_TOTAL_LENGTH = Struct(">I")
_SCALARS = frozenset((int, str, bytes, bool, type(None), float))
_LISTS = frozenset((list, tuple))
_SHORT_LIST_ITEMS_MAX = 10
_BIGNUM = re.compile(rb"[\xc2\xc3][\x49-\x5b]")
"""Matches the CBOR start of an integer beyond 64 bits.

Other values can match too, so it is only a quick filter.
"""
_SENTINEL = b"\x48 the end"
"""The sentinel that `decode_plain` appends: a CBOR byte string, whose first byte announces the other eight."""


def encode_frame(head: Sequence[Any], payload_parts: Sequence[Buffer] = ()) -> list[Buffer]:
    """Encode a frame as a list of buffers, without copying the payload.

    Raises TypeError if the head is not plain data, and ValueError if it is too large.
    """
    encoded = encode_plain(list(head))
    if len(encoded) > HEAD_BYTES_MAX:
        raise ValueError(
            f"the frame head has {len(encoded)} bytes, but at most {HEAD_BYTES_MAX} bytes are allowed"
        )
    length = 2 + len(encoded) + sum(map(len, payload_parts))  # 2 bytes hold the head length
    return [_BOTH_LENGTHS.pack(length, len(encoded)) + encoded, *payload_parts]


def encode_plain(value: Any) -> bytes:
    """Encode scalars, lists and string-keyed dicts as CBOR. Raises TypeError for any other type."""
    if not is_plain(value):
        raise TypeError(
            "cannot encode an argument: use only numbers, strings, bytes, lists and dicts with string keys"
        )
    return cbor2.dumps(value)


def check_integers(head: Sequence[Any], encoded: Buffer) -> None:
    """Raise BadRequest for an integer that needs a CBOR tag, because the receiver would end the connection."""
    if _BIGNUM.search(encoded) and _has_bignum(head):
        raise BadRequest("a number is too large: it must fit in 64 bits; nothing was done")


def _has_bignum(value: Any) -> bool:
    if isinstance(value, dict):
        value = list(value.values())
    if isinstance(value, list | tuple):
        return any(map(_has_bignum, value))
    return isinstance(value, int) and not -(2**64) <= value < 2**64


def decode_plain(data: bytes) -> Any:
    """Decode exactly one CBOR item made of scalars, lists and string-keyed maps. Raises BadRequest."""
    try:
        # Decode an array of two (0x82): the item and a sentinel. Trailing bytes would displace the sentinel.
        value, end = cbor2.loads(
            b"\x82" + data + _SENTINEL,
            max_depth=HEAD_DEPTH_MAX + 1,
            allow_indefinite=False,
            allow_duplicate_keys=False,
            strict_hashable_types=True,
            semantic_decoders=_NO_TAGS,
        )
    except (cbor2.CBORError, ValueError) as error:
        raise _malformed(f"its head is invalid or unsupported CBOR ({error})") from None
    if end != _SENTINEL[1:]:
        raise _malformed("bytes follow its head's last item")
    if not is_plain(value):
        raise _malformed("its head has values other than numbers, text, bytes, lists and maps with text keys")
    return value


def is_plain(value: Any) -> bool:
    """Return whether a value consists only of scalars, lists, tuples and dicts with string keys."""
    kind = type(value)
    if kind is list or kind is tuple:
        if len(value) > _SHORT_LIST_ITEMS_MAX:
            # For speed, a long list is checked with `map` and `chain`, which loop in C.
            kinds = set(map(type, value))
            if kinds <= _LISTS:  # check many short lists in one pass
                return is_plain(list(chain.from_iterable(value)))
            if kinds == {dict}:  # likewise, check the keys and then the values of many dicts in one pass
                key_kinds = set(map(type, chain.from_iterable(value)))
                if not key_kinds <= {str}:
                    return False
                all_values = chain.from_iterable(map(dict.values, value))
                return is_plain(list(all_values))
            if kinds <= _SCALARS:
                return True
        for item in value:  # noqa: SIM110  # a generator is several times slower
            if type(item) not in _SCALARS and not is_plain(item):
                return False
        return True
    if kind is dict:
        return all(type(key) is str for key in value) and all(map(is_plain, value.values()))
    return kind in _SCALARS


class _NoTags(dict[int, Callable[..., Any]]):
    """Rejects all CBOR tags: dates, bignums, shared references and regexes are unsafe in untrusted input."""

    def __missing__(self, tag: int) -> Callable[..., Any]:
        return _refuse


def _refuse(*_: Any) -> Any:
    raise ValueError("tags are not accepted")


_NO_TAGS: Mapping[int, Callable[..., Any]] = _NoTags()


def _malformed(cause: str) -> BadRequest:
    return BadRequest(f"the frame cannot be read: {cause}; nothing was done, the connection ends")


class FrameReader:
    """Splits a byte stream into frames in linear time, however the stream is chunked.

    A payload is a view that keeps its whole receive buffer alive. Copy payloads that are kept for long.
    """

    __slots__ = ("_at", "_buffered", "_chunks", "_data", "_max_bytes", "_needed")

    def __init__(self, max_frame_bytes: int = FRAME_BYTES_MAX) -> None:
        self._max_bytes = max_frame_bytes
        self._data = b""
        self._at = 0  # where the next frame starts in _data
        self._chunks: deque[bytes] = deque()
        self._buffered = 0  # unconsumed bytes in _data and _chunks
        self._needed = _TOTAL_LENGTH.size  # bytes required to make progress

    @property
    def pending_bytes(self) -> int:
        """Number of received bytes not yet returned in a frame."""
        return self._buffered

    def feed(self, data: Buffer) -> None:
        if data:
            self._chunks.append(data if type(data) is bytes else bytes(data))
            self._buffered += len(data)

    def frames(self) -> Iterator[tuple[list[Any], memoryview]]:
        """Yield (head, payload) for each complete frame. After a malformed frame, every call raises BadRequest."""
        while self._buffered >= self._needed:
            if len(self._data) - self._at < self._needed:
                self._refill()
            # Each frame takes two passes of this loop. The first needs only the length field, and raises `_needed`
            # to the frame's size. The second takes the whole frame.
            if self._needed == _TOTAL_LENGTH.size:
                self._needed += self._length()
                continue
            yield self._take()
        if not self._buffered:
            self._data = b""  # release the buffer; payload views keep their own reference
            self._at = 0

    def _take(self) -> tuple[list[Any], memoryview]:
        data = self._data
        start = self._at + _BOTH_LENGTHS.size
        end = self._at + self._needed
        head_end = start + int.from_bytes(data[start - 2 : start], "big")  # the head length precedes the head
        if head_end > end:
            raise _malformed("its head is longer than the frame")
        head = decode_plain(data[start:head_end])
        if type(head) is not list:
            raise _malformed("its head is not a list")
        self._at = end
        self._buffered -= self._needed
        self._needed = _TOTAL_LENGTH.size
        return head, memoryview(data)[head_end:end]

    def _refill(self) -> None:
        """Move received chunks into `_data`, so that the needed bytes are contiguous."""
        rest = self._data[self._at :]
        self._at = 0
        if not rest and len(self._chunks[0]) >= self._needed:
            self._data = self._chunks.popleft()
        else:
            self._data = b"".join((rest, *self._chunks))
            self._chunks.clear()

    def _length(self) -> int:
        (length,) = _TOTAL_LENGTH.unpack_from(self._data, self._at)
        if length > self._max_bytes:
            raise _malformed(f"it has {length} bytes, the limit is {self._max_bytes} (max_frame_bytes)")
        if length < 3:  # two bytes for the head length, and one for an empty array
            raise _malformed(f"it has {length} bytes, the minimum is 3")
        return int(length)
