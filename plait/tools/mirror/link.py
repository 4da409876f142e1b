"""The interface that the mirror's engine needs from each protocol, and the records that they share.

A "name" is a queue, topic or stream. A mirror claims a name in Plait before it copies, which fences other mirrors.
It finishes the name at the cutover.
"""

from __future__ import annotations

import time
from abc import ABC, abstractmethod
from collections.abc import Container, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import ClassVar

from plait.common.plural import plural
from plait.tools.mirror.account import Account
from plait.tools.mirror.context import Context
from plait.tools.mirror.groups_left_behind import add_foreign_groups
from plait.wire.errors import PlaitError
from plait.wire.mirror.operations import Local, PartitionStatus
from plait.wire.mirror.registry import Mirrored

EXPIRY_TOLERANCE_S = 0.2
"""How much earlier than measured a stream may seem to expire."""
TAKEN_OVER = "another mirror has taken it over, or Plait was rolled back"
OFFLINE = "it has no leader in Plait, because most of its replicas are down; start their nodes"


class MirrorError(PlaitError):
    """An error that a retry does not help: an operator must act."""

    code = "mirror_failed"


@dataclass(eq=False)
class Item:
    """A queue, topic or stream of the source."""

    name: str
    is_queue: bool
    """The mirror removes a queue's messages from the source, but only reads a topic or stream."""
    partitions: int = 1
    identity: str = ""
    """An ID that changes if the other broker's topic is recreated. Empty if that broker has none."""
    skipped: str = ""
    """Why it is not mirrored."""
    is_purged: bool = False
    """Whether its consumer deletes what it has processed, as Kafka Streams does, so that a gap is no loss."""
    is_gone: bool = False
    """Whether the source does not list it, although Plait has it: as an unfinished copy, or for the way back."""


@dataclass
class Preview:
    """What a dry run reports for one name, beside its account."""

    mean_bytes: int | None = None
    """An estimate of a message's size."""
    notes: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class Level:
    """How far one name is copied."""

    lag: int
    ends: tuple[int, ...]
    """For each partition, a number that grows when the source is written to."""
    positions: tuple[int, ...]
    """For each partition, how far the mirror has copied, on the same scale as `ends`."""
    objection: str = ""
    """Why the name must not be finished whatever its lag, such as the source's remaining consumers."""
    reader_state: object = None
    """A value that changes whenever a client consumes at the source. It is only compared for equality."""
    lag_cause: str = ""
    """Why the remaining messages cannot be copied yet, if that is known."""
    ends_by_itself: bool = False
    """Whether `lag_cause` ends within minutes without anyone's help, so that --once waits for it."""

    @classmethod
    def of_queue(cls, moved: int, waiting: int, objection: str = "", lag_cause: str = "") -> Level:
        """Describe a queue as a single partition, which ends at the total of moved and waiting messages."""
        return cls(waiting, (moved + waiting,), (moved,), objection, lag_cause=lag_cause)


@dataclass(eq=False)
class Task:
    """The work on one name. It outlives the connections."""

    item: Item
    key: str
    """The full name in Plait, with its namespace."""
    previous: Mirrored | None = None
    """Plait's record of an earlier mirror of the name, as it was before this process claimed it."""
    was_proved: bool = False
    """Whether that mirror has finished it without force. What the target lacks now, its clients have removed."""
    run: str = ""
    """The *run* that has claimed the name: the ID of one connection of this mirror. Empty before any claim."""
    attempted_run: str = ""
    """The run in the last claim that was sent. That claim may have succeeded although its response was lost."""
    epoch: int = 0
    """The claim's fencing token."""
    copied: int = 0
    lag: int | None = None
    """The messages left to copy at the last measurement, or None before the first."""
    copied_when_measured: int = 0
    """The value of `copied` when `lag` was measured."""
    discarded_before: int | None = None
    """For a queue that is copied into Plait, how many messages it had dropped at the first claim."""
    evicted_before: int | None = None
    """For a Redis stream, how many keys Redis had evicted when the copy began."""
    copied_when_checked: int = 0
    """The value of `copied` when a queue's settings were last read, and found safe."""
    problem: str = ""
    """The permanent error that has stopped this task, or ""."""
    is_refused: bool = False
    """Whether the problem was found before anything was changed. The mirror then checks it again."""
    is_offline: bool = False
    """Whether the problem is that Plait has no leader for it. The task goes on once there is one."""
    is_deleted_only_in_plait: bool = False
    """Whether the problem is that, on the way back, the other broker still has a deleted topic or stream."""
    wait_cause: str = ""
    """Why the copy makes no progress at the moment, or ""."""
    step_began_s: float | None = None
    """The monotonic time since which the mirror has worked on this name alone, or None if it does not."""
    target_refusal: str = ""
    """Why the target did not take the last messages that it was offered, or ""."""
    objections: list[str] = field(default_factory=list)
    """Why --once has not finished it. Unlike a `problem`, these do not hinder the next mirror."""
    is_finished: bool = False
    tombstone_retention_s: float | None = None
    """For how long the source keeps a tombstone, or None if it is not compacted."""
    tombstones_seen_s: dict[int, float] = field(default_factory=dict)
    """By partition of a compacted topic, the Unix time up to which all tombstones are known to be copied."""
    expires_at_s: float | None = None
    """The monotonic time at which the source was last known to expire, as a Redis key can."""
    has_expired: bool = False

    @property
    def name(self) -> str:
        return self.item.name

    @property
    def estimated_lag(self) -> int:
        return max(0, (self.lag or 0) - (self.copied - self.copied_when_measured))

    @property
    def has_begun(self) -> bool:
        """Whether the copy has begun, which it has once this mirror or an earlier one has measured its lag.

        Messages that the source deleted before then are no loss: the copy starts at the oldest remaining one.
        Those that it deletes later, before they are copied, count as lost, even if nothing has been copied yet.
        """
        previous = self.previous
        return self.lag is not None or (previous is not None and previous.lag is not None)

    @property
    def follows_connection(self) -> bool:
        """Whether an earlier connection, of this mirror or of an unfinished one, may still hold messages."""
        return self.lag is not None or (self.previous is not None and self.previous.stage == "following")

    @property
    def is_active(self) -> bool:
        return not (self.problem or self.objections or self.is_finished or self.has_expired)

    @property
    def has_ended(self) -> bool:
        return self.is_finished or not (self.is_active or self.has_expired or self.is_offline)

    def follow_outage(self, local: Local | None) -> None:
        """Set the task aside while Plait cannot serve it, so that its requests do not hold up the others."""
        is_offline = local is not None and local.is_offline
        if is_offline and self.is_active:
            self.is_offline = True
            self.problem = OFFLINE
        elif self.is_offline and not is_offline:
            self.is_offline = False
            self.problem = ""

    def is_taken_over(self, record: Mirrored | None) -> bool:
        return bool(self.run) and record is not None and record.run not in (self.run, self.attempted_run)

    @property
    def is_due_to_expire(self) -> bool:
        return self.expires_at_s is not None and time.monotonic() > self.expires_at_s - EXPIRY_TOLERANCE_S

    @property
    def was_finished(self) -> bool:
        """Whether an earlier mirror has finished it, and none has claimed it since.

        Clients may then have changed the copy.
        """
        return not self.run and self.previous is not None and self.previous.stage == "finished"


class Link(ABC):
    """One protocol's connections to both brokers. After a transient error, the engine makes a new one."""

    ERRORS: ClassVar[tuple[type[Exception], ...]]
    """The exceptions that the protocol's client library raises."""

    def __init__(self, context: Context) -> None:
        self.context = context

    @abstractmethod
    def connect(self) -> None:
        """Connect to both brokers, and register what must be closed in `context.resources`."""

    @abstractmethod
    def translate(self, error: Exception) -> PlaitError:
        """Convert one of ERRORS into Unavailable if a retry may help, and otherwise into MirrorError."""

    @abstractmethod
    def survey(self) -> list[Item]:
        """List the wanted names of the source. Changes nothing."""

    @abstractmethod
    def check(self, task: Task) -> None:
        """Raise MirrorError if the name cannot be mirrored safely. Changes nothing."""

    @abstractmethod
    def account(self, tasks: list[Task]) -> dict[Task, Account]:
        """Say where everything is that the source has of each name. Changes nothing, and needs no running copy."""

    def unlisted(self, listed: Container[str], is_queue: bool) -> list[Item]:
        """On the way back, return this protocol's names that Plait has, and that its gateway does not list."""
        if self.context.is_inbound:
            return []
        return [
            Item(name, is_queue, local.partitions, is_gone=True)
            for name, local in self.context.local.items()
            if name not in listed and local.is_queue == is_queue and self.context.belongs_to_protocol(name)
        ]

    def check_gateway(self, is_own_cluster: bool) -> None:
        """Raise MirrorError if the caller has found that the gateway belongs to another cluster."""
        if not is_own_cluster:
            url = self.context.gateway.url
            raise MirrorError(f"{url} is not this Plait cluster; give its address with --gateway")

    def prepare_accounts(self, tasks: list[Task]) -> None:
        """Use the start of a quiet period for slow work that the accounts would otherwise do after it."""
        return

    def accounts(self, tasks: list[Task]) -> dict[Task, Account]:
        """Like `account`, but with an account for every task, also for one that has failed."""
        known = self.account(tasks) if tasks else {}
        accounts = {}
        for task in tasks:
            account = known.get(task, Account())
            if task in known and not self.context.is_inbound and not task.item.is_queue:
                with self.guard(task):
                    add_foreign_groups(account, self.context, task.name)
            if task.problem:
                account.doubts.append(task.problem)
            elif dropped := self._count_dropped(task):
                account.doubts.append(
                    f"its copy has dropped {plural(dropped, 'message')} since the mirror started, as "
                    "`plait queue describe` shows. If that is intended, start the mirror again"
                )
            if task.item.skipped and account.objections():
                account = account.of_skipped(task.item.skipped)
            accounts[task] = account
        return accounts

    def _count_dropped(self, task: Task) -> int:
        """Equal settings do not prove that the source would have dropped them too: its consumers may be faster."""
        if task.discarded_before is None:
            return 0
        statuses = self.context.inspect_queue(task.name)
        return max(0, sum(status.discarded for status in statuses) - task.discarded_before)

    def count_delay_s(self) -> float:
        """Return how old the counts in an account may be."""
        return 0.0

    @abstractmethod
    def preview(self, item: Item) -> Preview:
        """Describe what a mirror would alter of a name. Changes nothing."""

    @abstractmethod
    def notes(self, items: list[Item]) -> list[str]:
        """Return the dry run's general warnings: what this protocol's mirror alters or leaves out."""

    @abstractmethod
    def create(self, tasks: list[Task]) -> None:
        """Create the names that the target lacks. Existing ones are not yet claimed, so they must not change."""

    def add_partitions(self, task: Task) -> bool:
        """Give a claimed topic the source's number of partitions. Return whether it had fewer."""
        return False

    @abstractmethod
    def start(self, claimed: dict[Task, list[PartitionStatus]]) -> None:
        """Start to copy the claimed names, continuing after what the target has."""

    @abstractmethod
    def stop(self, task: Task) -> None: ...

    @abstractmethod
    def copy(self) -> None:
        """Copy a bounded amount, or wait briefly for more."""

    @abstractmethod
    def measure(self, tasks: list[Task], with_readers: bool) -> dict[Task, Level]:
        """Return the progress of each task, except those that fail. `with_readers` also looks for consumers."""

    @abstractmethod
    def sync(self, tasks: list[Task], is_last: bool) -> None:
        """Copy all that is not a message: settings, deletions and consumers' positions.

        `is_last` is set just before a cutover.
        """

    def before_finish(self, tasks: list[Task]) -> None:
        """Do any last work, once the cutover is decided."""
        return

    def compare(self, task: Task) -> list[str]:
        """Read both brokers' messages, and describe the differences. A queue has none in common with its copy."""
        return []

    @contextmanager
    def translating(self) -> Iterator[None]:
        try:
            yield
        except self.ERRORS as error:
            translated = self.translate(error)
            raise type(translated)(self.context.without_secrets(translated.message)) from None

    @contextmanager
    def guard(self, task: Task) -> Iterator[None]:
        """Store a permanent error in `task.problem`, which stops only this task. Transient errors propagate."""
        task.step_began_s = time.monotonic()
        try:
            with self.translating():
                yield
        except PlaitError as error:
            if error.retriable:
                raise
            if task.run and not task.problem:
                self.context.refresh_mirrored()
            # After a takeover, any error may be that mirror's doing, and its advice would be wrong.
            is_taken_over = task.is_taken_over(self.context.mirrored.get(task.key))
            task.problem = task.problem or (TAKEN_OVER if is_taken_over else error.message)
        finally:
            task.step_began_s = None
