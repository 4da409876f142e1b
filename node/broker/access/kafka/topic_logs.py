"""A session's access to topic partitions as logs. `TopicLogs` documents the operations.

Fetching needs read permission, both before and after the wait. The `Meter` applies the consume quota.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from node.broker.access.meter import MeteredService
from node.broker.kafka.topic_logs import FetchOptions, PartitionFetch
from node.partition.reading.fetch import Fetched, Located
from plait.wire.errors import PlaitError
from replication.runtime.promise import Promise


class SessionLogs(MeteredService):
    async def fetch_many(self, fetches: Sequence[PartitionFetch], options: FetchOptions) -> None:
        """Set each fetch's `result` to its records or its error. Its `name` is replaced with the key."""
        names = [fetch.name for fetch in fetches]
        self._authorize(fetches, names)
        meter = self._meter
        if meter.is_active:
            for fetch in fetches:
                if fetch.result is None:  # not refused
                    options = replace(options, max_bytes=meter.read_bytes_max(fetch.name, options.max_bytes))
        await self._broker.logs.fetch_many(fetches, options)
        self._authorize(fetches, names)  # the permission may have been revoked during the wait
        if meter.is_active:
            for fetch in fetches:
                if isinstance(fetch.result, Fetched):
                    meter.count_consumed(fetch.name, sum(map(len, fetch.result.batches)))

    def locate(self, name: str, partition: int, at: str | int, uncommitted: bool) -> Promise[Located]:
        key = self._guard.key("describe", name)
        return self._broker.logs.locate(key, partition, at, uncommitted)

    def delete_records(self, name: str, partition: int, before: int | None) -> Promise[int]:
        key = self._guard.key("delete", name)
        with self._guard.log("delete records", key, partition=partition, before=before) as audited:
            return audited.follow(self._broker.logs.delete_records(key, partition, before))

    def _authorize(self, fetches: Sequence[PartitionFetch], names: Sequence[str]) -> None:
        for fetch, name in zip(fetches, names, strict=True):
            if not isinstance(fetch.result, Exception):
                try:
                    fetch.name = self._guard.key("read", name)
                except PlaitError as error:
                    fetch.result = error.with_traceback(None)
