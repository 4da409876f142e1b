"""Kafka's Fetch, ListOffsets and DeleteRecords on a topic's partitions.

A fetch of many partitions has one timer and one byte budget. It reads local replicas directly, and forwards the
rest to their leaders. An idle partition needs no Raft round to confirm its leader: an empty result is never wrong,
and a deposed leader ends the wait when it steps down.

A replica's `failure` is None only while it is a working leader. Offsets below its `tier.end` are in the archive.
Long loops call `enter_slice` to let other tasks run.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from msgspec import Struct

from cluster.model.topic_settings import TopicSettings
from node.broker.service import BrokerService
from node.partition.actor import Partition
from node.partition.reading.fetch import Fetch, Fetched, Located
from node.partition.reading.waiter import Waiter
from node.rpc.kafka.topic_logs import IsolatedFetchRpc, IsolatedLocateRpc, TrimRpc
from plait.wire.errors import PlaitError, SettingInvalid
from replication.runtime.pacing import LONG_STEP_ITEMS, enter_slice
from replication.runtime.promise import Promise

FETCH_MANY_BYTES_MAX = 16 << 20
"""Maximum bytes that a fetch of many partitions returns, unless its first batch alone is larger."""
FETCH_MANY_WAIT_MS_MAX = 300_000


class PartitionFetch(Struct):
    """One partition of a fetch. `TopicLogs.fetch_many` fills in `result`, unless it already holds an error."""

    name: str
    partition: int
    offset: int
    max_bytes: int
    result: Fetched | Exception | None = None
    nearest: bool = False
    """Whether this node's follower may serve it."""


class FetchOptions(Struct, frozen=True):
    min_bytes: int
    """Wait until about this many bytes are available. Any record at another node's leader is enough."""
    max_bytes: int
    wait_ms: int
    uncommitted: bool
    """Whether to include records of open and aborted transactions."""


_Local = list[tuple[PartitionFetch, Partition]]
_Remote = list[tuple[PartitionFetch, int]]
"""Fetches with the Raft group whose leader they are forwarded to."""


class TopicLogs(BrokerService):
    """Fetches, locates and deletes the records of topic partitions (`Broker.logs`)."""

    async def fetch_many(self, fetches: Sequence[PartitionFetch], options: FetchOptions) -> None:
        """Wait for `min_bytes`, an error or the timeout. Then read in order, the local partitions first."""
        local: _Local = []
        remote: _Remote = []
        reads_archive = False
        groups_by_name: dict[str, tuple[int, ...]] = {}  # caches each topic's Raft groups until the next pause
        for count, fetch in enumerate(fetches, 1):
            if count % LONG_STEP_ITEMS == 0:
                await enter_slice(self._clock)
                groups_by_name.clear()
            if fetch.result is not None:
                continue
            try:
                groups = groups_by_name.get(fetch.name, ())
                if 0 <= fetch.partition < len(groups):
                    group = groups[fetch.partition]
                else:  # the topic is not cached yet, or lacks the partition, for which `raft_group` raises
                    group = self._resolver.raft_group(fetch.name, fetch.partition, "topic")
                    groups_by_name[fetch.name] = self._resolver.find(fetch.name).groups
                replica = self._replicas.partition_of(group)
                if replica is not None and (replica.failure is None or _follower_serves(fetch, replica)):
                    local.append((fetch, replica))
                    if fetch.offset < replica.state.tier.end:
                        reads_archive = True
                else:
                    remote.append((fetch, group))
            except PlaitError as error:
                fetch.result = error.with_traceback(None)
        has_errors = len(local) + len(remote) != len(fetches)
        may_wait = options.wait_ms > 0 and options.min_bytes > 0
        if fetches and may_wait and not has_errors:
            await self._wait(local, remote, options)
            # A refusal could not name the new leader yet, so the client would back off.
            waited, local = local, []
            for fetch, replica in waited:
                if replica.failure is not None and replica.group.handed_over_term():
                    remote.append((fetch, replica.group.group))
                else:
                    local.append((fetch, replica))
        if reads_archive:
            local = self._postpone_downloads(local, options.uncommitted)
        budget = _Budget(min(options.max_bytes, FETCH_MANY_BYTES_MAX))
        await self._read_local(local, budget, options.uncommitted)
        if remote:
            await self._read_remote(remote, budget, options.uncommitted)

    def locate(self, name: str, partition: int, at: str | int, uncommitted: bool) -> Promise[Located]:
        """Look up an offset (see `Locate`). Raises PlaitError."""
        group = self._resolver.raft_group(name, partition, "topic")
        return self._rpc.call(group, IsolatedLocateRpc(at, uncommitted))

    def delete_records(self, name: str, partition: int, before: int | None) -> Promise[int]:
        """Delete the records below an offset, or all for None, and return the new start offset. Raises PlaitError.

        Like retention, it stops at an open transaction and at a dead letter that has not been moved yet.
        """
        group = self._resolver.raft_group(name, partition, "topic")
        settings = self._resolver.find(name).settings
        if isinstance(settings, TopicSettings) and settings.cleanup == "compact":
            raise SettingInvalid(f"{name} is only compacted; nothing was deleted: change its cleanup policy first")
        return self._spawn("delete_records", self._delete_records(group, before))

    async def _delete_records(self, group: int, before: int | None) -> int:
        if before is None:
            before = (await self._rpc.call(group, IsolatedLocateRpc("end", uncommitted=True)).wait()).offset
        # One request may trim only a part, so repeat until the start reaches `before` or stops moving.
        previous = -1
        while True:
            start = await self._rpc.call(group, TrimRpc(before)).wait()
            if start >= before or start <= previous:
                return int(start)
            previous = start

    async def _wait(self, local: _Local, remote: _Remote, options: FetchOptions) -> None:
        """Return once `min_bytes` are available, a partition has an error to report, or the wait has ended."""
        available_bytes = [0] * len(local)  # the bytes that each local partition has for this fetch
        missing_bytes = options.min_bytes

        def has_enough(index: int) -> bool:
            """Count what the partition `local[index]` has now."""
            nonlocal missing_bytes
            fetch, replica = local[index]
            state = replica.state
            is_served = replica.failure is None or _follower_serves(fetch, replica)
            if not is_served or not state.start_offset <= fetch.offset <= state.next_offset:
                return True  # report the error at once
            end = replica.fetches.end_offset(options.uncommitted)
            if fetch.offset < end:
                size_bytes = max(1, min(fetch.max_bytes, state.time_index.bytes_between(fetch.offset, end)))
                missing_bytes -= size_bytes - available_bytes[index]
                available_bytes[index] = size_bytes
            return missing_bytes <= 0

        wait_ms = min(options.wait_ms, FETCH_MANY_WAIT_MS_MAX)
        with Waiter() as waiter:
            for index, (_, replica) in enumerate(local):
                if (index + 1) % LONG_STEP_ITEMS == 0:
                    await enter_slice(self._clock)
                waiter.watch(replica.fetches, partial(has_enough, index))
                if waiter.has_news:
                    return
            for count, (fetch, group) in enumerate(remote, 1):
                if count % LONG_STEP_ITEMS == 0:
                    await enter_slice(self._clock)
                # A fetch of 0 bytes only waits for a record.
                request = IsolatedFetchRpc(fetch.offset, 0, max_wait_ms=wait_ms, uncommitted=options.uncommitted)
                waiter.poll(self._rpc.call(group, request))
            await waiter.wait(wait_ms)

    def _postpone_downloads(self, local: _Local, uncommitted: bool) -> _Local:
        """Return the partitions to read now. One whose download does not fit in the cache gets an empty result.

        That download would evict archived data that the consumer has only half read. So that the consumer makes
        progress, at least one archived partition is always read, whether it is cached or not.
        """
        uncached: list[tuple[PartitionFetch, Partition, int]] = []
        makes_progress = False
        for fetch, replica in local:
            archived_end = min(replica.state.tier.end, replica.fetches.end_offset(uncommitted))
            is_served = replica.failure is None or _follower_serves(fetch, replica)
            if is_served and replica.state.start_offset <= fetch.offset < archived_end:
                size_bytes = replica.fetches.uncached_bytes(fetch.offset)
                if size_bytes:
                    uncached.append((fetch, replica, size_bytes))
                else:
                    makes_progress = True

        room_bytes = self._replicas.archive.room_bytes
        for fetch, replica, size_bytes in uncached:
            if size_bytes <= room_bytes or not makes_progress:
                room_bytes -= size_bytes
                makes_progress = True
            else:
                fetch.result = replica.fetches.empty_result(fetch.offset)
        return [(fetch, replica) for fetch, replica in local if fetch.result is None]

    async def _read_local(self, local: _Local, budget: _Budget, uncommitted: bool) -> None:
        """Read concurrently, as long as the limits of the running reads fit the budget."""
        running: list[tuple[PartitionFetch, Promise[Fetched]]] = []
        reserved_bytes = 0
        for count, (fetch, replica) in enumerate(local, 1):
            if count % LONG_STEP_ITEMS == 0:
                await enter_slice(self._clock)
            # If this read might not fit, finish the running ones first, to learn how much of the budget is left.
            if running and reserved_bytes + fetch.max_bytes > budget.left_bytes:
                for started, read in running:
                    await budget.take(started, read)
                running = []
                reserved_bytes = 0
            offset = fetch.offset
            state = replica.state
            handler = replica.fetches
            if replica.failure is not None and not _follower_serves(fetch, replica):
                fetch.result = replica.refusal()
            elif not state.start_offset <= offset <= state.next_offset:
                request = Fetch(offset, budget.limit(fetch), wait_ms=0, uncommitted=uncommitted)
                # An out-of-range error makes the client reset its offset, so confirm the leadership first.
                # The 0 is the current time, which matters only for a fetch that waits.
                replica.when_confirmed(request, partial(handler.fetch, request, 0))
                running.append((fetch, request.promise))
                reserved_bytes += request.max_bytes
            elif offset < handler.end_offset(uncommitted):
                request = Fetch(
                    offset, budget.limit(fetch), wait_ms=0, nearest=fetch.nearest, uncommitted=uncommitted
                )
                handler.serve(request)
                running.append((fetch, request.promise))
                reserved_bytes += request.max_bytes
            else:
                fetch.result = handler.empty_result(offset)
        for started, read in running:
            await budget.take(started, read)

    async def _read_remote(self, remote: _Remote, budget: _Budget, uncommitted: bool) -> None:
        share = max(1, budget.left_bytes // len(remote))
        reads = []
        for count, (fetch, group) in enumerate(remote, 1):
            if count % LONG_STEP_ITEMS == 0:
                await enter_slice(self._clock)
            request = IsolatedFetchRpc(
                fetch.offset, min(share, budget.limit(fetch)), max_wait_ms=0, uncommitted=uncommitted
            )
            reads.append(self._rpc.call(group, request))
        for (fetch, _), read in zip(remote, reads, strict=True):
            await budget.take(fetch, read)


def _follower_serves(fetch: PartitionFetch, replica: Partition) -> bool:
    """Return whether this node's follower may serve a fetch.

    Only the leader may report an offset as out of range, because the consumer then skips or repeats records.
    """
    is_in_range = replica.state.start_offset <= fetch.offset <= replica.state.next_offset
    return fetch.nearest and is_in_range and replica.allows_follower_reads()


class _Budget:
    """The byte limits of one fetch. Only its first batch may exceed them, so that the reader always progresses."""

    def __init__(self, max_bytes: int) -> None:
        self.left_bytes = max_bytes
        self._awaits_first_batch = True

    def limit(self, fetch: PartitionFetch) -> int:
        least_bytes = 1 if self._awaits_first_batch else 0  # any positive limit returns a whole batch
        return max(min(fetch.max_bytes, self.left_bytes), least_bytes)

    async def take(self, fetch: PartitionFetch, read: Promise[Fetched]) -> None:
        """Store as much of a read as fits, or its error, in `fetch`."""
        try:
            fetched = await read.wait()
        except PlaitError as error:
            fetch.result = error.with_traceback(None)
            return
        limit = self.limit(fetch)
        fitted = fetched.within(limit, fetch.offset, keep_first=self._awaits_first_batch)
        fetch.result = fitted
        if fitted.batches:
            self._awaits_first_batch = False
        was_cut = fitted is not fetched  # `within` returns the same object if it has cut nothing
        # `limit` is below the remaining budget only if the partition's own `max_bytes` has lowered it.
        was_cut_by_budget = was_cut and limit >= self.left_bytes
        if was_cut_by_budget:
            self.left_bytes = 0  # reading the other partitions would most likely be wasted
        self.left_bytes -= sum(map(len, fitted.batches))  # may go below 0, which also means that nothing is left
