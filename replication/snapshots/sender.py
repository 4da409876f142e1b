"""The sending side of snapshot transfers."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

from plait.wire.errors import BadRequest, NotFound, PlaitError, Unavailable
from replication.machine.interface import Entry, Range
from replication.runtime.actor import Promise, rejected
from replication.runtime.environment import Environment
from replication.snapshots.protocol import (
    NS_PER_MS,
    Answer,
    TransferCounters,
    TransferSettings,
    Turns,
    encode_entries,
    ranges_of,
)
from replication.snapshots.throttle import Rate
from replication.storage.damage import StorageFailed
from replication.storage.log import GroupLog


@dataclass(slots=True)
class _Sending:
    """One transfer to another node."""

    key: tuple[int, int]
    """(node, group)."""
    log: GroupLog
    until_ns: int
    hold_until_ns: int
    holds: bool = True
    over: bool = False

    def let_go(self) -> None:
        """Allow the log to be compacted again."""
        if self.holds:
            self.holds = False
            self.log.held -= 1


class SnapshotSender:
    """Serves snapshot state and live entries from this node's logs."""

    def __init__(
        self,
        environment: Environment,
        log_of: Callable[[int], GroupLog | None],
        settings: TransferSettings,
        counters: TransferCounters,
        rate: Rate,
        is_paced: Callable[[int, int], bool],
    ) -> None:
        """Create the sender. `rate` applies to the replicas for which `is_paced(group, node)` is true."""
        self._rate = rate
        self._is_paced = is_paced
        self._clock = environment.clock
        self._tasks = environment.tasks
        self._log_of = log_of
        self._settings = settings
        self._counters = counters
        silence_ns = 4 * settings.wait_ms * NS_PER_MS
        self._turns = Turns(settings.transfers_max, settings.waiting_max, silence_ns)
        # Throttled transfers get separate slots so that they do not delay active replicas.
        self._paced_turns = Turns(settings.transfers_max, settings.waiting_max, silence_ns)
        self._sendings: dict[tuple[int, int], _Sending] = {}

    def serve(self, node: int, head: list[Any], payload: memoryview) -> Promise[Answer]:
        """Handle a "state" or "entries" request from another node."""
        match head:
            case ["state", int(group), int(index), int(position), int(size)] if min(position, size) >= 0:
                size = min(size, self._settings.piece_bytes)
                work = partial(self._state, index, position, size)
            case ["entries", int(group), int(index), int(mark), int(size), list(skip)] if size >= 0:
                size = min(size, self._settings.piece_bytes)
                if self._is_paced(group, node):
                    size = self._rate.piece_bytes(size)
                work = partial(self._entries, index, mark, size, ranges_of(skip))
            case _:
                return rejected(BadRequest("malformed snapshot request"))
        promise: Promise[Answer] = Promise()
        self._tasks.spawn("snapshot/answer", self._answer, (node, group), size, work, promise)
        return promise

    async def _answer(
        self, key: tuple[int, int], size_bytes: int, work: Callable[[_Sending], Any], promise: Promise[Answer]
    ) -> None:
        try:
            log = self._log_of(key[1])
            if log is None or log.deleted:
                raise NotFound(f"this node has no replica of group {key[1]}; nothing was sent")
            paced = self._is_paced(key[1], key[0])
            turns = self._paced_turns if paced else self._turns
            if not turns.ask(key, self._clock.monotonic_ns()):
                promise.resolve(self._wait())
            elif paced:
                promise.resolve(await self._paced(self._sending(key, log), size_bytes, work))
            else:
                promise.resolve(await work(self._sending(key, log)))
        except PlaitError as error:
            promise.reject(error)
        except StorageFailed:
            promise.reject(Unavailable("this node's disk failed; try another node"))
        finally:
            promise.reject(Unavailable("the node is shutting down"))  # ignored if the promise is already done

    async def _paced(self, sending: _Sending, size_bytes: int, work: Callable[[_Sending], Any]) -> Answer:
        """Respond once the rate limit allows, or return "wait" if the delay would be too long."""
        now_ns = self._clock.monotonic_ns()
        if self._rate.wait_ns(now_ns) > self._settings.paced_ms * NS_PER_MS:
            return self._wait()
        await self._clock.sleep_until(self._rate.at_ns(size_bytes, now_ns))
        head, payload = await work(sending)
        sent_bytes = sum(len(part) for part in payload)
        self._rate.give_back(size_bytes - sent_bytes)
        self._counters.paced_bytes_sent += sent_bytes
        return head, payload

    def _wait(self) -> Answer:
        self._counters.waits += 1
        return ["wait", self._settings.wait_ms], ()

    def _sending(self, key: tuple[int, int], log: GroupLog) -> _Sending:
        """Find or start the transfer for a request. Starting one pauses compaction of the log."""
        now_ns = self._clock.monotonic_ns()
        sending = self._sendings.get(key)
        if sending is None or sending.log is not log:
            if sending is not None:
                active = [turns for turns in (self._turns, self._paced_turns) if key in turns.active]
                self._end(sending)
                for turns in active:
                    turns.active[key] = None
            sending = _Sending(key, log, 0, now_ns + self._settings.hold_ms * NS_PER_MS)
            self._sendings[key] = sending
            log.held += 1
            self._tasks.spawn("snapshot/hold", self._hold, sending)
        sending.until_ns = now_ns + self._settings.idle_ms * NS_PER_MS
        return sending

    async def _hold(self, sending: _Sending) -> None:
        while not sending.over:
            now_ns = self._clock.monotonic_ns()
            if now_ns >= sending.hold_until_ns:
                sending.let_go()
            if now_ns >= sending.until_ns:
                self._end(sending)
            else:  # poll, because the deadline can move earlier
                step_ns = self._settings.linger_ms * NS_PER_MS // 4
                await self._clock.sleep_until(min(sending.until_ns, now_ns + step_ns))

    def _end(self, sending: _Sending) -> None:
        sending.over = True
        sending.let_go()
        if self._sendings.get(sending.key) is sending:
            del self._sendings[sending.key]
            self._turns.end(sending.key)
            self._paced_turns.end(sending.key)

    async def _state(self, index: int, position: int, size_bytes: int, sending: _Sending) -> Answer:
        log = sending.log
        if position == 0:  # verify the whole state once per transfer, so the sender detects its own corruption
            await log.load_snapshot()
        found = await log.read_snapshot(position, size_bytes)
        if found is None:
            raise Unavailable(f"group {log.group} has no snapshot available; try again")
        row, piece = found
        head = ["state", row.index, row.term, row.state_bytes, row.state_crc, row.last_mark]
        if row.index != index and position:
            piece = b""  # the snapshot has changed since the previous chunk
        self._counters.state_bytes_sent += len(piece)
        return head, (piece,)

    async def _entries(
        self, index: int, mark: int, size_bytes: int, skip: list[Range], sending: _Sending
    ) -> Answer:
        log = sending.log
        if log.snapshot_index != index:
            return ["moved", log.snapshot_index], ()
        following: int | None = mark
        entries: list[Entry] = []
        since_ns = self._clock.monotonic_ns()
        patience_ns = self._settings.timeout_ms * NS_PER_MS // 4
        while not entries and following is not None:
            entries, following = await log.live_piece(following, size_bytes, skip)
            if self._clock.monotonic_ns() - since_ns > patience_ns:
                break
        if following is None:
            sending.until_ns = self._clock.monotonic_ns() + self._settings.linger_ms * NS_PER_MS
            if self._sendings.get(sending.key) is sending:  # the transfer may have expired during a slow read
                self._turns.end(sending.key)
                self._paced_turns.end(sending.key)
        self._counters.entry_bytes_sent += sum(len(entry.payload) for entry in entries)
        return ["entries", index, following], encode_entries(entries)
