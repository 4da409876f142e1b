"""The accumulators that a client's `publish` and `publish_many` calls share, one for each topic or queue."""

from __future__ import annotations

from plait.client.network.connection import Connection
from plait.client.publishing.accumulator import Accumulator, AccumulatorOptions
from plait.client.publishing.leaders import LeaderPool


class AccumulatorPool:
    def __init__(self, connection: Connection) -> None:
        self.leaders = LeaderPool(connection)
        self.by_name: dict[str, Accumulator] = {}
        self._connection = connection

    def get(self, name: str, partitions: int, group_by_priority: bool) -> Accumulator:
        self._connection.check_usable()
        accumulator = self.by_name.get(name)
        if accumulator is None or accumulator.options.group_by_priority != group_by_priority:
            options = AccumulatorOptions(
                deadline_s=self._connection.deadline_s, group_by_priority=group_by_priority
            )
            accumulator = self.by_name[name] = Accumulator(
                self._connection, self.leaders, name, partitions, options
            )
        accumulator.partitions = max(accumulator.partitions, partitions)
        return accumulator

    def drop_stale(self, name: str, partitions: int) -> None:
        """Forget an accumulator with too many partitions: another client deleted and recreated its destination."""
        accumulator = self.by_name.get(name)
        if accumulator is not None and accumulator.partitions > partitions:
            del self.by_name[name]
