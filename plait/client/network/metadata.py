"""Detects that a topic was recreated, or that a topic or queue has more partitions."""

from __future__ import annotations

from typing import Any

import anyio

from plait.client.network.connection import Connection
from plait.wire.errors import NotFound
from plait.wire.native.pinning import PinnedName
from plait.wire.native.requests.core import Describe, Locate
from plait.wire.native.responses import Described, Located


class PinnedTopic:
    """A topic's name and, after the first `refresh`, its cluster and topic ids."""

    def __init__(self, connection: Connection, name: str) -> None:
        self.name = name
        self._connection = connection
        self._pinned: PinnedName | None = None
        self.unavailable: frozenset[int] = frozenset()
        """The partitions whose nodes were down at the last `refresh`."""
        self.clock_offset_ms = 0.0
        """The broker's Unix time minus the event loop's time. Known while a partition is unavailable."""

    @property
    def wire_name(self) -> str:
        """The topic name for a request, with its ids once they are known. Do not cache it."""
        return self.name if self._pinned is None else self._pinned.encode()

    async def refresh(self) -> int:
        """Fetch the partition count. Raises NotFound if the original topic was deleted or recreated."""
        cluster_id = ""

        def describe() -> Describe:
            nonlocal cluster_id
            cluster_id = self._connection.cluster_id
            return Describe(self.name, known=True)

        found = (await self._connection.request(describe, Described)).description
        current = PinnedName(self.name, cluster_id, found["id"])
        if self._pinned is not None and self._pinned != current:
            raise self._pinned.gone(cluster_id)
        self._pinned, self.unavailable = current, frozenset()
        if "time_ms" in found:
            self.unavailable = frozenset(found["unavailable"])
            self.clock_offset_ms = found["time_ms"] - 1_000 * anyio.current_time()
        return int(found["partitions"])


async def current_partition_count(connection: Connection, name: str, known: int) -> int:
    """Return the current partition count, which is at least `known`. Raises PlaitError.

    Probes for the next partition first, which is much cheaper for the broker than DESCRIBE.
    """
    try:
        await connection.request(lambda: Locate(name, known, "end"), Located)
    except NotFound:
        return known
    return max(known, int((await look_up(connection, name))["partitions"]))


async def look_up(connection: Connection, name: str) -> dict[str, Any]:
    """Describe a topic or queue without waiting for its partitions' leaders. Raises PlaitError."""
    found = await connection.request(lambda: Describe(name, known=True), Described)
    return found.description
