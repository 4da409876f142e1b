"""Deduplicate publishes that a node forwards to a partition's leader, so that retries are stored once.

A forwarded batch carries a forward id: the sender's incarnation and a per-partition request number. Applying the
batch records its result under that id. A sender keeps its in-flight requests within FORWARD_WINDOW of its newest
one, so every possible retry is remembered. An older request is refused with an unknown outcome.

The table is replicated. It follows RIFL (Lee et al., SOSP 2015), with a window instead of client acks.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Sequence
from typing import Any

from msgspec import Struct, field

from replication.machine.interface import NewerVersion

FORWARD_WINDOW = 256
"""How many of a sender's latest request numbers a partition remembers."""
SENDERS_MAX = 1_024
"""Maximum node incarnations remembered per partition. The least recently active is evicted first."""
SENDER_IDLE_MS_MAX = 3_600_000
"""How long an idle incarnation is remembered at least. No request stays in flight this long."""
NODE_BITS = 32
"""The low bits of an incarnation that hold the node's start count. The node id is above them."""

SNAPSHOT_FORMAT = 1
"""First element of a snapshot."""

ForwardId = tuple[int, int]
"""(incarnation, request number)."""
NO_FORWARD_ID: ForwardId = (0, 0)
"""The forward id of a publish that will not be retried."""


def incarnation_of(node: int, start: int) -> int:
    """Combine a node id and its start count into a number that is unique in the cluster."""
    assert 0 < node < 1 << (63 - NODE_BITS), "node id out of range"
    assert 0 < start < 1 << NODE_BITS, "start count out of range"
    return node << NODE_BITS | start


class Stored(Struct):
    """The result of a forwarded publish that was applied."""

    base_offset: int
    log_time_ms: int


class Forgotten(Struct, frozen=True):
    """The forwarded publish is too old to be remembered, so it may or may not have been stored."""


FORGOTTEN = Forgotten()


class _Sender(Struct):
    """The recent publishes that one node forwarded between two of its restarts."""

    highest: int = 0
    last_active_ms: int = 0
    results: dict[int, Stored] = field(default_factory=dict)
    """Results by request number, all above `highest` - FORWARD_WINDOW."""


class ForwardDedupTable:
    """One partition's replicated results of forwarded publishes. Only `record` changes the table."""

    __slots__ = ("_senders",)

    def __init__(self) -> None:
        self._senders: OrderedDict[int, _Sender] = OrderedDict()  # least recently active first

    def __len__(self) -> int:
        return len(self._senders)

    def find(self, forward_id: ForwardId) -> Stored | Forgotten | None:
        """Return a request's outcome, or None if it was not applied."""
        incarnation, request = forward_id
        sender = self._senders.get(incarnation)
        if sender is None:
            return None
        if request <= sender.highest - FORWARD_WINDOW:
            return FORGOTTEN
        return sender.results.get(request)

    def record(
        self, forward_id: ForwardId, base_offset: int, log_time_ms: int, keeps_senders: bool = False
    ) -> None:
        """Remember the result of a forwarded publish.

        With `keeps_senders`, only incarnations that have ended expire: a new leader whose clock is ahead makes
        every sender look idle.
        """
        incarnation, request = forward_id
        sender = self._senders.get(incarnation)
        if sender is None:
            if keeps_senders:
                self._expire_predecessors(incarnation, log_time_ms)
            sender = self._senders[incarnation] = _Sender()
            if len(self._senders) > SENDERS_MAX:
                self._senders.popitem(last=False)
        else:
            self._senders.move_to_end(incarnation)
        if request == sender.highest + 1:
            sender.highest = request
            sender.results.pop(request - FORWARD_WINDOW, None)
        elif request > sender.highest:
            self._advance_window(sender, request)
        if request > sender.highest - FORWARD_WINDOW:
            sender.results[request] = Stored(base_offset, log_time_ms)
        sender.last_active_ms = log_time_ms
        if not keeps_senders and len(self._senders) > 1:
            self._expire(log_time_ms)

    def snapshot(self) -> list[Any]:
        """Encode each sender's recent results for a snapshot, least recently active sender first."""
        return [
            SNAPSHOT_FORMAT,
            [
                [
                    incarnation,
                    sender.highest,
                    sender.last_active_ms,
                    *(
                        item
                        for request, stored in sorted(sender.results.items())
                        for item in (request, stored.base_offset, stored.log_time_ms)
                    ),
                ]
                for incarnation, sender in self._senders.items()
            ],
        ]

    @classmethod
    def restored(cls, snapshot: Sequence[Any]) -> ForwardDedupTable:
        """Rebuild the table from a snapshot. Raises NewerVersion for an unknown format."""
        version, senders = snapshot
        if version != SNAPSHOT_FORMAT:
            raise NewerVersion(
                f"forwarded publish table has format {version}, but this version reads {SNAPSHOT_FORMAT}; "
                "upgrade this node"
            )
        table = cls()
        for incarnation, highest, log_time_ms, *flat in senders:
            results = {
                request: Stored(offset, when_ms)
                for request, offset, when_ms in zip(flat[::3], flat[1::3], flat[2::3], strict=True)
            }
            table._senders[incarnation] = _Sender(highest, log_time_ms, results)
        return table

    def _advance_window(self, sender: _Sender, highest: int) -> None:
        """Set a sender's newest request number, and forget results older than the last FORWARD_WINDOW."""
        before, sender.highest = sender.highest, highest
        if highest - before >= FORWARD_WINDOW:
            sender.results.clear()
            return
        for request in range(before - FORWARD_WINDOW + 1, highest - FORWARD_WINDOW + 1):
            sender.results.pop(request, None)

    def _expire_predecessors(self, incarnation: int, log_time_ms: int) -> None:
        for other, sender in list(self._senders.items()):
            has_ended = other >> NODE_BITS == incarnation >> NODE_BITS and other < incarnation
            if has_ended and sender.last_active_ms <= log_time_ms - SENDER_IDLE_MS_MAX:
                del self._senders[other]

    def _expire(self, log_time_ms: int) -> None:
        while next(iter(self._senders.values())).last_active_ms <= log_time_ms - SENDER_IDLE_MS_MAX:
            self._senders.popitem(last=False)
