"""A session's access to topics as Redis streams. node/rpc/redis/streams.py documents the operations."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial
from typing import Any

from node.broker.access.guard import Guard
from node.broker.access.meter import Meter, MeteredService
from node.broker.access.topology import TopicView
from node.broker.facade import Broker
from node.broker.redis.stream_calls import StreamCalls
from node.broker.redis.stream_groups import GroupsInfo, StreamGroupHandle, Wakeup
from node.broker.redis.streams import (
    Append,
    Glance,
    StreamEntry,
    StreamInfo,
    StreamPage,
    StreamWriter,
    Trim,
    Waiter,
    may_exhaust_ids,
)
from node.records.redis.entry_cache import content_bytes
from node.rpc.base import Rpc
from node.rpc.redis.stream_groups import GroupCommandRpc
from node.rpc.redis.streams import (
    ConfigureIdempotenceRpc,
    DeleteEntriesRpc,
    DeleteReferencedRpc,
    DescribeIdempotenceRpc,
    DescribeStreamRpc,
    GlanceRpc,
    ReadStreamRpc,
    SetStreamIdRpc,
    TrimStreamRpc,
)
from node.state.commands.redis.stream_references import STEP_ENTRIES
from node.state.commands.redis.stream_references import Outcome as Outcome
from node.state.commands.redis.stream_references import References as References
from node.state.redis.stream_idempotence import DURATION_S_MAX as DURATION_S_MAX
from node.state.redis.stream_idempotence import SIZE_MAX as SIZE_MAX
from node.state.redis.stream_idempotence import IdempotenceInfo
from replication.runtime.promise import Promise


class _StreamService(MeteredService):
    def __init__(self, broker: Broker, guard: Guard, meter: Meter, calls: StreamCalls) -> None:
        super().__init__(broker, guard, meter)
        self._calls = calls


class SessionStreams(_StreamService):
    """Reads and changes streams.

    Removing entries needs the configure permission, like deleting a topic's records. So does an ID so high that it
    could leave none for later entries.

    The guard's `key` and `changed_stream_key` both check a right and return the key. The latter also refuses a
    stream that `plait mirror` is copying into. `visible_key` accepts any right on the stream, and `viewed_key`
    needs the right to see its consumers' progress.
    """

    def append(self, name: str, append: Append) -> Promise[int]:
        return self._broker.streams.append(self._key_for(name, append), append, self._meter)

    def writer(self, name: str, append: Append) -> StreamWriter:
        """Return a writer for appends like `append`, whose ID and trim decide which rights are checked."""
        return self._broker.streams.writer(self._key_for(name, append), self._meter)

    def read(
        self, name: str, first_id: int, last_id: int, count: int, reverse: bool = False, wait_ms: int = 0
    ) -> Promise[StreamPage]:
        def authorize(page: StreamPage) -> StreamPage:
            self._guard.key("read", name)  # the permission may have been revoked during the wait
            return page

        request = ReadStreamRpc(first_id, last_id, count, reverse, wait_ms)
        key = self._guard.key("read", name)
        page = self._calls.call(key, request)
        if self._meter.is_active:

            def count_page(done: Promise[StreamPage]) -> None:
                entries = done.value.entries if done.value else ()
                _count_consumed(self._meter, key, entries)

            page.then(count_page)
        return page.map(authorize) if wait_ms else page

    async def glance(
        self, streams: Sequence[TopicView], group: bytes | None = None, consumer: bytes = b""
    ) -> list[Glance | None]:
        """See `Streams.glance`. It needs the rights of the read that it may replace."""
        guard = self._guard
        group_name = None if group is None else group.decode(errors="replace")
        for stream in streams:
            if group_name is None:
                guard.key("read", stream.name)
            else:
                _key_for_group_read(guard, stream.name, group_name)
        groups = [stream.groups[0] for stream in streams]
        return await self._broker.streams.glance(groups, GlanceRpc(group, consumer))

    def watch(self, waiter: Waiter, index: int, stream: TopicView, wakeup: Wakeup, for_groups: bool) -> None:
        """See `Streams.watch`. The read that has found nothing has checked the rights, and so will the next."""
        self._broker.streams.watch(waiter, index, stream.groups[0], wakeup, for_groups)

    def describe(self, name: str, with_entries: bool = True) -> Promise[StreamInfo]:
        key = self._guard.key("read", name) if with_entries else self._guard.visible_key(name)
        return self._calls.call(key, DescribeStreamRpc(with_entries))

    def delete(self, name: str, ids: Sequence[int]) -> Promise[int]:
        return self._calls.call(self._guard.changed_stream_key("configure", name), DeleteEntriesRpc(ids))

    def trim(self, name: str, trim: Trim) -> Promise[int]:
        key = self._guard.changed_stream_key("configure", name)
        self._guard.log("trim", key, routine=True)
        return self._calls.call(key, TrimStreamRpc(trim))

    def set_id(self, name: str, last_id: int, entries_added: int | None, max_deleted_id: int) -> Promise[str]:
        request = SetStreamIdRpc(last_id, entries_added, max_deleted_id)
        key = self._guard.changed_stream_key("configure", name)
        with self._guard.log("set the last id", key) as audited:
            self._broker.streams.check_last_id(key, last_id)
            return audited.follow(self._calls.call(key, request))

    def _key_for(self, name: str, append: Append) -> str:
        if append.trim is not None or may_exhaust_ids(append.id):
            self._guard.changed_stream_key("configure", name)  # raises without this further right
        return self._guard.key("write", name)


class SessionStreamGroups(_StreamService):
    """The consumer groups of streams, which need read permission on the stream."""

    def open(self, name: str, group: bytes) -> StreamGroupHandle:
        """Return a handle for a group. Each request through the handle checks the permissions again."""
        group_name = group.decode(errors="replace")

        def key(request: Rpc[Any]) -> str:
            guard = self._guard
            if request.READ_ONLY:
                guard.inspected_group_key(group_name)
                return guard.key("read", name)
            if not isinstance(request, GroupCommandRpc):
                return _key_for_group_read(guard, name, group_name)
            stream_key = guard.changed_stream_key("read", name)
            guard.moved_group_key(group_name, stream_key)
            return stream_key

        count = partial(_count_consumed, self._meter, self._guard.names.qualify(name))
        return self._broker.stream_groups.open(key, group, count, self._calls)

    async def describe(self, name: str) -> GroupsInfo:
        guard = self._guard
        now_ms, groups = await self._broker.stream_groups.describe(guard.viewed_key(name))
        visible = []
        for group in groups:
            group_key = guard.names.qualify(group.name.decode(errors="replace"))
            if not guard.hides_group(group_key):
                visible.append(group)
        return GroupsInfo(now_ms, visible)

    def check_may_destroy(self, group: bytes) -> None:
        self._guard.subscription_key(group.decode(errors="replace"), "delete")


class SessionStreamAdmin(_StreamService):
    """The idempotence settings of streams, and deletes that take account of their groups."""

    async def delete(self, name: str, ids: Sequence[int], ref: References, group: bytes | None) -> list[int]:
        """Delete entries, after acknowledging them in `group` if it is given. Return an Outcome for each.

        `ref` is Redis's KEEPREF, DELREF or ACKED option.
        """
        if group is not None:  # acknowledging needs further rights; these calls raise without them
            self._guard.moved_group_key(group.decode(errors="replace"), self._guard.key("read", name))
        key = self._guard.changed_stream_key("configure", name)
        outcomes = []
        step = STEP_ENTRIES if self._calls.batch is None else len(ids)
        for start in range(0, len(ids), step):
            request_id = self._broker.streams.next_request()
            request = DeleteReferencedRpc(request_id, int(ref), group, ids[start : start + step])
            outcomes += await self._calls.call(key, request).wait()
        return outcomes

    def configure_idempotence(self, name: str, duration_s: int | None, max_size: int | None) -> Promise[None]:
        request = ConfigureIdempotenceRpc(duration_s, max_size)
        return self._calls.call(self._guard.changed_stream_key("configure", name), request)

    def describe_idempotence(self, name: str) -> Promise[IdempotenceInfo]:
        return self._calls.call(self._guard.key("read", name), DescribeIdempotenceRpc())


def _key_for_group_read(guard: Guard, name: str, group_name: str) -> str:
    """Check the rights for XREADGROUP, and return the stream's key."""
    stream_key = guard.changed_stream_key("read", name)
    guard.consumed_group_key(group_name, stream_key)
    return stream_key


def _count_consumed(meter: Meter, key: str, entries: Iterable[StreamEntry]) -> None:
    if meter.is_active:
        meter.count_consumed(key, content_bytes(entries))
