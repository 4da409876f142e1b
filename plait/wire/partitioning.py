"""The partition of a message. The hash is that of Kafka's default partitioner, so that all protocols agree."""

from __future__ import annotations

from collections.abc import Iterable

from plait.wire import Buffer
from plait.wire.headers.delivery import DEDUP, GROUP
from plait.wire.headers.jobs import UNIQUE

SEED = 0x9747B28C
"""The MurmurHash2 seed of Kafka's default partitioner."""
_M = 0x5BD1E995
_MASK = 0xFFFFFFFF


def murmur2(data: Buffer) -> int:
    """Compute the 32-bit MurmurHash2 as `org.apache.kafka.common.utils.Utils.murmur2` does, but unsigned."""
    data = bytes(data)
    whole = len(data) & ~3
    h = SEED ^ len(data)
    for at in range(0, whole, 4):
        k = int.from_bytes(data[at : at + 4], "little") * _M & _MASK
        k = (k ^ k >> 24) * _M & _MASK
        h = (h * _M & _MASK) ^ k
    if len(data) > whole:
        h = (h ^ int.from_bytes(data[whole:], "little")) * _M & _MASK
    h = (h ^ h >> 13) * _M & _MASK
    return h ^ h >> 15


def partitioning_key(key: bytes | None, headers: Iterable[tuple[str, Buffer | None]]) -> bytes | None:
    """Return what chooses a message's partition: the first of its group, unique key, key and deduplication id.

    None means that any partition will do. The leader enforces the choice (node/partition/placement.py).
    """
    unique = None
    for name, content in headers:
        if name == GROUP:
            return bytes(content or b"")
        if name == UNIQUE:
            unique = bytes(content or b"")
        elif name == DEDUP and key is None:
            key = bytes(content or b"")
    return key if unique is None else unique


def partition_for_key(key: Buffer, partitions: int) -> int:
    return (murmur2(key) & 0x7FFFFFFF) % partitions
