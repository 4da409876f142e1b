"""Replicated state of a redrive, which moves messages out of a dead-letter queue.

A partition runs one redrive at a time, through these log commands:

1. REDRIVE starts it, and the leader begins to scan the records.
2. Each REDRIVE_STEP puts some records into their target's *outbox*, the list of records to send there.
3. REDRIVEN confirms that a target has stored a batch.
4. If the redrive's limit covers all partitions, REDRIVE_PASSED records that the next one has the unused part.

Records stay if they have no target, if the target is deleted (REDRIVE_BACK), or if REDRIVE_STOP finds them unsent.

Each redrive has its own producer id, and one outbox per target partition. As with dead letters, a new leader
resends the same batches and the targets deduplicate them.

The target "orders/3/17" is partition 3 of the queue "orders", in Raft group 17. A recreated queue has another Raft
group, and so is a different target. Records that may have reached the deleted queue are therefore never sent to
the new one, and can stay without being duplicated.

The target "sales/#12/17" is the shared subscription with id 12, in the partition of the topic "sales" that has
Raft group 17. Nothing is published to such a target: that partition delivers the original records again
(REDELIVER), and REDELIVERED confirms it. Names may contain slashes, so targets are parsed from the right.

A move task is a redrive that publishes new messages, as SQS does: each gets a new id and timestamp, and loses its
dead-letter history. A partition keeps the results of its latest move tasks.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import Any, NamedTuple

from msgspec import Struct, field

from node.state.dead_letter_outbox import GROUP_BITS, OUTBOX_PRODUCERS, Outbox
from node.structures.ranges import Range, count

NO_LIMIT = 1 << 60
"""The limit of an unlimited redrive."""
CANCEL_RECORDS_MAX = 100
"""Maximum records that one command takes back out of the outboxes."""
TASKS_MAX = 10
"""How many move tasks a partition remembers."""
TARGET_DELETED = "where it was to go is deleted"
"""The reason reported for records whose target was deleted. Snapshots store this text, so it must not change."""
NO_SUBSCRIPTION = "its subscription is gone"
ORIGINAL_REMOVED = "its topic no longer has it"
"""Reasons why a subscription refuses a dead letter. Snapshots store them too."""
_REDRIVEN = 0
"""The reason code in redrive outboxes. It is not a key of `record_state.REASONS`."""


class RedriveSpec(NamedTuple):
    """The parameters of a redrive. The field order is stored on disk."""

    token: str = ""
    """An idempotency token chosen by the caller, so that a retry does not start a second redrive."""
    target: str = ""
    """The destination. If empty, each message returns to its source."""
    origin: str = ""
    """If set, only messages last dead-lettered from this source are moved."""
    namespace: str = ""
    """The prefix that a target name taken from a message's headers must have."""
    limit: int = NO_LIMIT
    """The maximum number of messages to move."""
    shared_limit: bool = False
    """Whether the limit covers all partitions. They then run in turn, each passing on the unused part."""
    subscription: str = ""
    """If set, only messages last dead-lettered by a shared subscription with this name are moved."""
    id_header: str = ""
    """If set, the redrive is a move task, and this header gets each message's new id."""
    rate_per_s: int = 0
    """For a move task, the maximum messages per second, or 0 for no limit."""
    target_group: int = 0
    """For a move task, a Raft group of `target`. Once it is deleted, the remaining messages stay."""
    keeps_schedule: bool = False
    """Whether messages other than dead letters keep their delay, TTL and partition."""
    target_has_delay: bool = False
    """Whether the target had a default delay when the redrive began. Messages that keep their schedule skip it."""
    offset: int = -1
    """If not negative, only the message at this offset is moved."""

    def to_list(self) -> list[Any]:
        """Return the fields for a command or snapshot, without unused optional ones."""
        if self.offset >= 0:
            return list(self)
        if self.keeps_schedule:
            last_field = "target_has_delay"
        elif self.id_header:
            last_field = "target_group"
        elif self.subscription:
            last_field = "subscription"
        else:
            last_field = "shared_limit"
        return list(self[: self._fields.index(last_field) + 1])


class TaskRecord(NamedTuple):
    """The progress of a move task in one partition. The field order is stored on disk."""

    token: str
    state: str
    """One of "running", "stopping", "stopped" and "done"."""
    target: str
    rate_per_s: int
    started_ms: int
    total: int
    """The backlog when the task started."""
    moved: int
    stayed: list[list[Any]]
    """[reason, count] for the messages that could not be moved."""


class Redrive(Struct):
    """A partition's current or most recent redrive."""

    number: int = 0
    """The redrive's sequence number in this partition, or 0 if none has run."""
    spec: RedriveSpec = RedriveSpec()
    scan_offset: int = 0
    """The next offset to scan."""
    end_offset: int = 0
    """The exclusive end of the scan."""
    remaining: int = 0
    """How many more messages this redrive may pick before it reaches its limit."""
    waiting: int = 0
    """The number of records in the outboxes."""
    moved: int = 0
    """The number of records that their targets have stored."""
    stopped: bool = False
    passed_on: bool = False
    """Whether the next partition has received the unused part of a shared limit."""
    stayed: dict[str, int] = field(default_factory=dict)
    """Counts of records that were not moved, by reason."""
    outboxes: dict[str, Outbox] = field(default_factory=dict)
    """Outboxes by target partition ("orders/3/17"), kept until the redrive finishes."""
    started_ms: int = 0
    """For a move task, the log time at which it started."""
    total: int = 0
    """For a move task, the backlog when it started."""
    earlier_tasks: list[TaskRecord] = field(default_factory=list)
    """The move tasks before this redrive, newest first."""

    @property
    def is_scanning(self) -> bool:
        """Whether the redrive is still looking for records to move."""
        return self.scan_offset < self.end_offset and self.remaining > 0 and not self.stopped

    @property
    def is_finished(self) -> bool:
        """Whether this partition has no work left for the redrive."""
        return not self.is_scanning and not self.waiting and not self.must_pass_on

    @property
    def must_pass_on(self) -> bool:
        """Whether this partition is done but has yet to tell the next one how many messages it may move."""
        is_done = not self.is_scanning and not self.waiting
        return is_done and self.spec.shared_limit and not self.passed_on and not self.stopped

    def producer_id(self, group: int) -> int:
        return OUTBOX_PRODUCERS + (self.number << GROUP_BITS) + group

    def next(self, spec: RedriveSpec, start: int, before: int, backlog: int, log_time_ms: int) -> Redrive:
        """Return the redrive that follows this one, and scans the offsets from `start` to below `before`."""
        # A shared limit is not capped by this partition's backlog, because the next partition gets the rest.
        limit = spec.limit if spec.shared_limit else min(spec.limit, backlog)
        if spec.offset >= 0:
            start = spec.offset
            before = min(before, spec.offset + 1)
        following = Redrive(
            self.number + 1, spec._replace(limit=limit), scan_offset=start, end_offset=before, remaining=limit
        )
        following.earlier_tasks = self.tasks()
        if spec.id_header:  # a move task
            following.started_ms = log_time_ms
            following.total = backlog
        return following

    def tasks(self) -> list[TaskRecord]:
        """Return the latest move tasks, newest first."""
        spec = self.spec
        if not spec.id_header:  # this redrive is not a move task
            return self.earlier_tasks
        if self.is_finished:
            state = "stopped" if self.stopped else "done"
        else:
            state = "stopping" if self.stopped else "running"
        stayed = [[reason, count] for reason, count in sorted(self.stayed.items())]
        latest = TaskRecord(
            spec.token, state, spec.target, spec.rate_per_s, self.started_ms, self.total, self.moved, stayed
        )
        return [latest, *self.earlier_tasks[: TASKS_MAX - 1]]

    def enqueue(self, target: str, ranges: Iterable[Range], log_time_ms: int) -> None:
        """Queue records for sending to `target`, and count them toward the redrive's message limit."""
        taken = [(first, last, _REDRIVEN) for first, last in ranges]
        if taken:
            records = sum(last - first + 1 for first, last, _ in taken)
            self.remaining -= records
            self.waiting += records
            self.outboxes.setdefault(target, Outbox()).add(taken, log_time_ms)

    def confirm(self, target: str, first: int, last: int) -> bool:
        """Record that `target` stored first..last. Return False if they were not the next to be sent to it."""
        outbox = self.outboxes.get(target)
        if outbox is None or not outbox.complete(first, last):
            return False
        self.moved += last - first + 1
        self.waiting -= last - first + 1
        return True

    def count_refused(self, reason: str) -> None:
        """Correct the counts for a record that `confirm` counted as moved, but that its subscription refused."""
        self.moved -= 1
        self.remaining += 1
        self.stayed[reason] = self.stayed.get(reason, 0) + 1

    def cancel_target(self, target: str) -> list[Range]:
        """Remove and return up to CANCEL_RECORDS_MAX records bound for a deleted target, even if already sent."""
        outbox = self.outboxes.get(target)
        cancelled = outbox.cancel(CANCEL_RECORDS_MAX, head=True) if outbox is not None else []
        if cancelled:
            self.waiting -= count(cancelled)
            self.stayed[TARGET_DELETED] = self.stayed.get(TARGET_DELETED, 0) + count(cancelled)
        return cancelled

    def stop(self) -> list[Range]:
        """Stop scanning, and remove and return up to CANCEL_RECORDS_MAX unsent records."""
        if not self.is_finished:
            self.stopped = True
        cancelled: list[Range] = []
        for _, outbox in sorted(self.outboxes.items()):
            # An outbox's head, its first batch, may already have been sent, so it is not taken back.
            cancelled += outbox.cancel(CANCEL_RECORDS_MAX - count(cancelled), head=False)
        self.waiting -= count(cancelled)
        return cancelled

    def clear_if_finished(self) -> None:
        if self.is_finished:
            self.outboxes.clear()

    def status(self) -> dict[str, Any]:
        waiting: Counter[str] = Counter()
        for target, outbox in sorted(self.outboxes.items()):
            name, *_ = target.rsplit("/", 2)  # "orders/3/17" gives "orders"
            waiting[name] += outbox.records
        state = "running"
        if self.is_finished:
            state = "stopped" if self.stopped else "done"
        left = 0  # the most messages that the scan may still pick
        if self.is_scanning:
            left = max(0, min(self.remaining, self.end_offset - self.scan_offset))
        status: dict[str, Any] = {
            "token": self.spec.token,
            "state": state,
            "to": self.spec.target,
            "from": self.spec.origin,
            "moved": self.moved,
            "waiting": {target: records for target, records in waiting.items() if records},
            "stayed": dict(sorted(self.stayed.items())),
            "left": left,
        }
        if tasks := self.tasks():
            status["tasks"] = [list(task) for task in tasks]
        return status

    def snapshot(self) -> list[Any]:
        """Encode the state for a snapshot. The list is empty if no redrive has run."""
        if not self.number:
            return []
        # Unused trailing fields are omitted.
        optional: list[Any] = [True] if self.passed_on else []  # the first optional field is `passed_on`
        has_move_tasks = bool(self.spec.id_header or self.earlier_tasks)
        if has_move_tasks:
            optional = [self.passed_on, self.started_ms, self.total, [list(task) for task in self.earlier_tasks]]
        return [
            self.number,
            self.spec.to_list(),
            self.scan_offset,
            self.end_offset,
            self.remaining,
            self.moved,
            self.stopped,
            [[reason, count] for reason, count in sorted(self.stayed.items())],
            [[target, outbox.snapshot()] for target, outbox in sorted(self.outboxes.items())],
            *optional,
        ]

    @classmethod
    def restored(cls, snapshot: list[Any]) -> Redrive:
        if not snapshot:
            return cls()
        number, spec, scan_offset, end_offset, remaining, moved, stopped, stayed, outboxes, *optional = snapshot
        redrive = cls(number, RedriveSpec(*spec), scan_offset, end_offset, remaining, moved=moved, stopped=stopped)
        redrive.stayed = dict(stayed)
        redrive.outboxes = {target: Outbox.restored(outbox) for target, outbox in outboxes}
        redrive.waiting = sum(outbox.records for outbox in redrive.outboxes.values())
        if optional:
            redrive.passed_on = optional.pop(0)
        if optional:
            redrive.started_ms, redrive.total, tasks = optional
            redrive.earlier_tasks = [TaskRecord(*task) for task in tasks]
        return redrive
