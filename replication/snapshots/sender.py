"""The sending side of snapshot transfers.

The receiver requests the snapshot's state in chunks, and then the entries whose messages are still needed. Only a
few transfers have a *slot* at a time, and the others are told to wait. A transfer *pins* the log, so that no newer
snapshot replaces the one that is being sent.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from msgspec import Struct

from plait.wire.errors import BadRequest, NotFound, PlaitError, Unavailable
from replication.machine.interface import Entry, Range
from replication.runtime.environment import NS_PER_MS, Environment
from replication.runtime.peer_messages import acknowledged, parse
from replication.runtime.promise import Promise, rejected
from replication.snapshots.messages import (
    EntriesChunk,
    FetchEntries,
    FetchState,
    Hurry,
    SnapshotMoved,
    StateChunk,
    Wait,
)
from replication.snapshots.protocol import (
    Response,
    TransferCounters,
    TransferSettings,
    TransferSlots,
    encode_entries,
    parse_ranges,
)
from replication.storage.damage import StorageFailed
from replication.storage.entry_batch import payload_bytes_of
from replication.storage.log import GroupLog
from replication.storage.throttle import TRANSFER_LOAD_PERCENT, Job, Throttle


class _Upload(Struct):
    """One transfer to another node."""

    key: tuple[int, int]
    """The receiving node's id and the Raft group id."""
    log: GroupLog
    until_ns: int
    """When the transfer ends, unless another request arrives."""
    unpin_at_ns: int
    """When the log is unpinned, even if the transfer goes on."""
    pinned: bool = True
    ended: bool = False

    def unpin(self) -> None:
        """Allow the log to be compacted again."""
        if self.pinned:
            self.pinned = False
            self.log.pins -= 1


class SnapshotSender:
    """Serves snapshots to other nodes, along with the log entries whose messages are still needed."""

    def __init__(
        self,
        environment: Environment,
        log_of: Callable[[int], GroupLog | None],
        settings: TransferSettings,
        counters: TransferCounters,
        throttle: Throttle,
        is_throttled: Callable[[int, int], bool],
    ) -> None:
        """`throttle.rate` limits the traffic to replicas for which `is_throttled(group, node)` is true."""
        self._throttle = throttle
        self._rate = throttle.rate
        self._is_throttled = is_throttled
        self._clock = environment.clock
        self._tasks = environment.tasks
        self._log_of = log_of
        self._settings = settings
        self._counters = counters
        # A waiting receiver asks again every `wait_ms`, so one that misses four times has probably gone.
        idle_timeout_ns = 4 * settings.wait_ms * NS_PER_MS
        self._slots = TransferSlots(settings.transfers_max, settings.waiting_max, idle_timeout_ns)
        # Throttled transfers get separate slots so that they do not delay active replicas.
        self._throttled_slots = TransferSlots(settings.transfers_max, settings.waiting_max, idle_timeout_ns)
        self._uploads: dict[tuple[int, int], _Upload] = {}

    def serve(self, node: int, head: list[Any], payload: memoryview) -> Promise[Response]:
        """Handle a request from another node."""
        match parse(head, FetchState, FetchEntries, Hurry):
            case FetchState(group, index, position, size) if min(position, size) >= 0:
                size = min(size, self._settings.chunk_bytes)
                work = partial(self._read_state, index, position, size)
            case FetchEntries(group, index, offset, size, skip) if size >= 0:
                size = min(size, self._settings.chunk_bytes)
                if self._is_throttled(group, node):
                    size = self._rate.chunk_bytes(size)
                work = partial(self._read_entries, index, offset, size, parse_ranges(skip))
            case Hurry():  # the receiver asks that transfers ignore the limit on background disk work for a while
                self._throttle.hurry()
                return acknowledged()
            case _:
                return rejected(BadRequest("malformed snapshot request"))
        promise: Promise[Response] = Promise()
        self._tasks.spawn("snapshot/answer", self._respond, (node, group), size, work, promise)
        return promise

    async def _respond(
        self, key: tuple[int, int], size_bytes: int, work: Callable[[_Upload], Any], promise: Promise[Response]
    ) -> None:
        node, group = key
        try:
            log = self._log_of(group)
            if log is None or log.deleted:
                raise NotFound(f"this node has no replica of group {group}; nothing was sent")
            throttled = self._is_throttled(group, node)
            slots = self._throttled_slots if throttled else self._slots
            if not slots.try_acquire(key, self._clock.monotonic_ns()):
                if key in self._uploads:  # a slow receiver has lost its slot, but must not lose its snapshot
                    self._upload_for(key, log)  # restarts the idle timeout
                promise.resolve(self._wait_response())
                return
            try:
                upload = self._upload_for(key, log)
                if throttled:
                    response = await self._respond_throttled(upload, size_bytes, work)
                else:
                    response = await work(upload)
                promise.resolve(response)
            finally:
                slots.mark_idle(key, self._clock.monotonic_ns())
        except PlaitError as error:
            promise.reject(error)
        except StorageFailed:
            promise.reject(Unavailable("this node's disk failed; try another node"))
        finally:
            promise.reject(Unavailable("the node is shutting down"))  # ignored if the promise is already done

    async def _respond_throttled(
        self, upload: _Upload, size_bytes: int, work: Callable[[_Upload], Any]
    ) -> Response:
        """Respond once the rate limit allows, or return Wait if the delay would be too long."""
        now_ns = self._clock.monotonic_ns()
        if self._rate.wait_ns(now_ns) > self._settings.paced_ms * NS_PER_MS:
            return self._wait_response()
        await self._clock.sleep_until(self._rate.reserve(size_bytes, now_ns))
        head, payload = await work(upload)
        sent_bytes = sum(len(part) for part in payload)
        self._rate.refund(size_bytes - sent_bytes)
        self._counters.paced_bytes_sent += sent_bytes
        return head, payload

    def _wait_response(self) -> Response:
        self._counters.waits += 1
        return Wait(self._settings.wait_ms).to_response()

    def _upload_for(self, key: tuple[int, int], log: GroupLog) -> _Upload:
        """Find or start the transfer for a request, and restart its idle timeout. Starting one pins the log."""
        now_ns = self._clock.monotonic_ns()
        upload = self._uploads.get(key)
        if upload is None or upload.log is not log:
            if upload is not None:  # the group has a new log: end the old transfer, but keep its slot
                pools_with_slot = [slots for slots in (self._slots, self._throttled_slots) if key in slots.active]
                self._end(upload)
                # `_end` has released the slot, so take it back. None marks it as in use, rather than idle.
                for slots in pools_with_slot:
                    slots.active[key] = None
            upload = _Upload(key, log, until_ns=0, unpin_at_ns=now_ns + self._settings.hold_ms * NS_PER_MS)
            self._uploads[key] = upload
            log.pins += 1
            self._tasks.spawn("snapshot/hold", self._expire, upload)
        upload.until_ns = now_ns + self._settings.idle_ms * NS_PER_MS
        return upload

    async def _expire(self, upload: _Upload) -> None:
        while not upload.ended:
            now_ns = self._clock.monotonic_ns()
            if now_ns >= upload.unpin_at_ns:
                upload.unpin()
            if now_ns >= upload.until_ns:
                self._end(upload)
            else:  # poll, because `_read_entries` brings `until_ns` forward once all is sent
                step_ns = self._settings.linger_ms * NS_PER_MS // 4
                await self._clock.sleep_until(min(upload.until_ns, now_ns + step_ns))

    def _end(self, upload: _Upload) -> None:
        upload.ended = True
        upload.unpin()
        if self._uploads.get(upload.key) is upload:
            del self._uploads[upload.key]
            self._slots.release(upload.key)
            self._throttled_slots.release(upload.key)

    async def _read_state(self, index: int, position: int, size_bytes: int, upload: _Upload) -> Response:
        log = upload.log
        if position == 0:  # verify the whole state once per transfer, so the sender detects its own corruption
            await log.load_snapshot()
        snapshot = await log.read_snapshot(position, size_bytes)
        if snapshot is None:
            raise Unavailable(f"group {log.group} has no snapshot available; try again")
        row, chunk = snapshot  # `row` describes the snapshot
        response = StateChunk(row.index, row.term, row.state_bytes, row.state_crc, row.last_offset)
        if row.index != index and position > 0:
            chunk = b""  # the snapshot has changed since the previous chunk
        self._counters.state_bytes_sent += len(chunk)
        return response.to_response(chunk)

    async def _read_entries(
        self, index: int, offset: int, size_bytes: int, skip: list[Range], upload: _Upload
    ) -> Response:
        """Read about `size_bytes` of needed entries from `offset`, in small steps and for a limited time.

        The response is SnapshotMoved if the snapshot at `index` has been replaced.
        """
        log = upload.log
        if log.snapshot_index != index:
            return SnapshotMoved(log.snapshot_index).to_response()
        next_offset: int | None = offset
        entries: list[Entry] = []
        request_began_ns = self._clock.monotonic_ns()
        budget_ns = self._settings.timeout_ms * NS_PER_MS // 4  # respond well before the request times out
        # The job sizes each read so that this background work does not hold up the disk.
        job = Job(self._throttle, TRANSFER_LOAD_PERCENT, self._throttle.is_hurried)
        while next_offset is not None:
            step_bytes = min(size_bytes, job.read_bytes)
            step_began_ns = self._clock.monotonic_ns()
            step_entries, next_offset = await log.read_live_chunk(next_offset, step_bytes, skip)
            if log.snapshot_index != index:  # a flush that began before the pin has replaced the snapshot
                return SnapshotMoved(log.snapshot_index).to_response()
            job.record_read(step_entries, step_began_ns)
            entries += step_entries
            # A step may return less than it asked for, or nothing. If it asked for all the bytes still wanted, the
            # response is complete anyway, as long as it has any entries.
            asked_for_rest = step_bytes == size_bytes
            size_bytes -= payload_bytes_of(step_entries)
            if entries and (asked_for_rest or size_bytes <= 0):
                break
            if self._clock.monotonic_ns() - request_began_ns > budget_ns:
                break
        if next_offset is None:  # all is sent: free the slot, and keep the log pinned only for `linger_ms`
            upload.until_ns = self._clock.monotonic_ns() + self._settings.linger_ms * NS_PER_MS
            if self._uploads.get(upload.key) is upload:  # the transfer may have expired during a slow read
                self._slots.release(upload.key)
                self._throttled_slots.release(upload.key)
        self._counters.entry_bytes_sent += sum(len(entry.payload) for entry in entries)
        return EntriesChunk(index, next_offset).to_head(), encode_entries(entries)
