"""Admission outcomes and the client errors for refusals.

Admit, Evict and Refuse are final. A Wait is followed by exactly one WaitResult, unless it is cancelled.
"""

from __future__ import annotations

from typing import Literal

from msgspec import Struct

from plait.wire.errors import Overloaded, PlaitError, StorageFull

Reason = Literal[
    "in_flight",
    "rate",
    "backlog",
    "storage_full",
    "replicas_full",
    "storage_busy",
    "memory",
    "node_in_flight",
    "producer_queue",
    "partition_queue",
    "node_queue",
    "link_queue",
    "client_queue",
]

STORAGE_REASONS: tuple[Reason, ...] = ("storage_full", "replicas_full")
"""Refusals that last until disk space is freed."""

_DISK_ADVICE = "consuming and acknowledging still work; check the disks with `plait cluster status`"
_MESSAGES: dict[Reason, str] = {
    "in_flight": "has too many bytes or publishes that are not on disk yet",
    "rate": "has reached its publish rate",
    "backlog": "has a full backlog",
    "storage_full": f"is on a disk that is nearly full ({_DISK_ADVICE})",
    "replicas_full": f"has most of its replicas on disks that are nearly full ({_DISK_ADVICE})",
    "storage_busy": "is on a disk that cannot keep up with writes",
    "memory": "is on a node that is short of memory",
    "node_in_flight": "is on a node that has too many bytes not on disk yet",
    "producer_queue": "has too many waiting publishes from this producer",
    "partition_queue": "has too many publishes waiting",
    "node_queue": "is on a node that has too many publishes waiting",
    "client_queue": "is on a node that has too many waiting publishes from this client",
    "link_queue": "is on a node that has too many waiting publishes forwarded by one peer",
}


class Permit(Struct, eq=False):
    """A publish's share of the in-flight limits, held until the publish commits or fails."""

    number: int
    records: int
    size_bytes: int
    charged_bytes: int
    """Bytes charged to the partition: the publish size, capped at the limit."""
    node_bytes: int
    """Bytes counted against the node-wide in-flight limit."""
    evict_records: int
    evict_bytes: int
    held: bool = True


class Admit(Struct):
    """Propose the publish now, and release the permit when the publish commits or fails."""

    permit: Permit
    throttle_ms: int
    """How long the producer should pause before its next publish."""


class Evict(Struct, frozen=True):
    """Evict the oldest records of the backlog, then proceed as for Admit."""

    records: int
    """Minimum records to evict."""
    size_bytes: int
    """Minimum bytes to evict."""
    backlog_target: tuple[int | None, int | None]
    """Maximum (records, bytes) of the backlog once this publish is applied. None means unlimited."""
    to_dead_letter: bool
    """Whether evicted records are dead-lettered instead of dropped."""
    permit: Permit
    throttle_ms: int


class Refuse(Struct, frozen=True):
    """The publish is refused and will not be stored."""

    reason: Reason
    retry_after_ms: int
    """Suggested retry delay, always positive."""

    def error(self, name: str, partition: int) -> PlaitError:
        message = (
            f"{name.removesuffix(f'/{partition}')}, partition {partition}, {_MESSAGES[self.reason]}; "
            f"nothing was stored; try again in {self.retry_after_ms} ms"
        )
        kind = StorageFull if self.reason in STORAGE_REASONS else Overloaded
        return kind(message, reason=self.reason, retry_after_ms=self.retry_after_ms)


class Wait(Struct, frozen=True):
    """The publish is queued. A later call returns its result, no later than the deadline."""

    ticket: int
    reason: Reason
    deadline_ns: int


class WaitResult(Struct, frozen=True):
    """The final outcome of a queued publish."""

    ticket: int
    outcome: Admit | Evict | Refuse


Outcome = Admit | Evict | Refuse | Wait
