"""Discovery of partitions added to a topic or queue."""

from __future__ import annotations

from typing import TYPE_CHECKING

from plait.wire.errors import NotFound
from plait.wire.requests import Describe, Locate
from plait.wire.responses import Described, Located

if TYPE_CHECKING:
    from plait.client.connection import Connection


async def current_partition_count(connection: Connection, name: str, known: int) -> int:
    """Return the current partition count, which is at least `known`. Raises PlaitError.

    Probes for the next partition first, which is much cheaper for the broker than DESCRIBE.
    """
    try:
        await connection.request(lambda: Locate(0, name, known, "end"), Located)
    except NotFound:
        return known
    found = await connection.request(lambda: Describe(0, name), Described)
    return max(known, int(found.description["partitions"]))
