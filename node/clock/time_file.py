"""The file `time`, which holds the node's last clock reading, so that the next start can notice a jump.

It is only a hint, and so is never synced. Without it, a start has no grace period.
"""

from __future__ import annotations

from contextlib import closing, suppress
from struct import Struct

from node.clock.agreement import Reading
from replication.runtime.crc import crc32c
from replication.runtime.environment import Disk

NAME = "time"
_READING = Struct("<qq?qqq")
_CRC = Struct("<I")


def read_time(disk: Disk) -> Reading | None:
    """Return the stored reading, or None if it is missing or damaged (blocking)."""
    with suppress(OSError), closing(disk.open(NAME)) as file:
        data = file.pread(_READING.size + _CRC.size, 0)
        if data[_READING.size :] == _CRC.pack(crc32c(data[: _READING.size])):
            return Reading(*_READING.unpack_from(data))
    return None


def write_time(disk: Disk, reading: Reading) -> None:
    """Store a reading (blocking). Errors are ignored, because storage reports a failing disk."""
    data = _READING.pack(*reading)
    with suppress(OSError), closing(disk.open(NAME) if NAME in disk.list("") else disk.create(NAME)) as file:
        file.pwrite([data, _CRC.pack(crc32c(data))], 0)
