"""Creates, expires and deletes Redis keys: streams, which are topics, and the strings of older releases.

Every operation waits through an election of the catalogue's leader and takes effect at most once.

The catalogue's log time is the latest timestamp in its Raft log, and so the same on all nodes. An expired topic is
deleted only once the log time has passed its deadline, because no command can then extend that. A node reports a
topic as missing only after the other nodes know that too.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator
from contextlib import suppress
from itertools import count
from math import inf
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from cluster.catalogue.machine import Result
from cluster.catalogue.redis_keys import KeyOutcome, check_value
from cluster.catalogue.topics import Topic
from cluster.model.commands import CreateTopic, DeleteTopic, FinishRestore
from cluster.model.names import check_topic_name
from cluster.model.redis_key_commands import ChangeKeys, ExpireKeys, MoveStrings, RewindTime
from node.broker.admin.topics import TopicAdmin
from node.broker.service import BrokerContext, BrokerService, spawned
from node.metadata.visibility import CatalogueVisibility
from node.routing.failover import through_failover
from node.structures.keyed_waits import KeyedWaits
from plait.wire.errors import AlreadyExists, NotFound, OutcomeUnknown, PlaitError
from replication.runtime.promise import Promise

EXPIRY_INTERVAL_MS = 250
"""Interval between searches for expired keys, while any key has a deadline."""


class KeyState(Struct, frozen=True):
    """A topic or queue, and when it expires."""

    topic: Topic
    deadline_ms: int | None
    ttl_ms: int | None
    """0 if the deadline has passed since the last `refresh`."""

    @property
    def is_expired(self) -> bool:
        return self.ttl_ms == 0


class KeyService(BrokerService):
    """Reads and changes keys, and deletes the expired ones (`Broker.keys`)."""

    def __init__(self, context: BrokerContext, admin: TopicAdmin, visibility: CatalogueVisibility) -> None:
        super().__init__(context)
        self._table = self._catalogue.keys  # has `strings`, and the `deadlines` of both strings and topics
        self._clock_status = context.replicas.clock_status
        self._admin = admin
        self._visibility = visibility
        # While `_announced_version` is below `_removed_version`, another node may still show a removed topic.
        self._removed_version = 0  # the last catalogue version that may have removed a topic
        self._announced_version = 0  # the version that the other nodes have been told to apply
        self._next_expiry_ms: float = 0  # until this time, `refresh` need not look for expired topics
        self._expiries_announced_ms = 0  # the other nodes know of every expiry up to this time
        self._numbers = count(1)
        self._has_expiry_task = False
        self._topics: list[Topic] | None = None  # the cache of `topics_from`
        self.changes = 0
        """How often the local catalogue has changed."""
        self._waits: KeyedWaits[str] = KeyedWaits()  # by name
        self.reconcile(None)

    def reconcile(self, result: Result | None) -> None:
        """React to a command that the local catalogue has applied. None means that it has loaded a snapshot."""
        if result is None or isinstance(result.command, CreateTopic | DeleteTopic):
            self._topics = None
        # A snapshot, a clock correction or a restore can move any deadline, or the log time. So make the next
        # `refresh` check all deadlines.
        if result is None or isinstance(result.command, RewindTime | FinishRestore):
            self._next_expiry_ms = 0
            self._expiries_announced_ms = 0
        elif isinstance(result.command, DeleteTopic):
            self._removed_version = self._catalogue.version
        elif isinstance(result.command, ChangeKeys) and result.command.topic_id:  # a topic's deadline has changed
            deadline_ms = self._table.deadlines.get(result.command.names[0], inf)
            self._next_expiry_ms = min(self._next_expiry_ms, deadline_ms)
        self.changes += 1
        if self._waits.by_key:
            self._wake(None if result is None else result.command)
        if self._table.deadlines and not self._has_expiry_task:
            self._has_expiry_task = True
            self._tasks.spawn("keys/expiry", self._expire_periodically)

    def _wake(self, command: object) -> None:
        if isinstance(command, CreateTopic):
            self._waits.wake([command.name])
        elif isinstance(command, ChangeKeys):
            self._waits.wake(command.names)
        elif not isinstance(command, DeleteTopic | ExpireKeys):
            self._waits.wake(self._waits.by_key)

    async def wait_for_change(self, name: str) -> None:
        """Wait until the local catalogue has applied a command that may have created a topic of this name."""
        await self._waits.wait(name)

    def peek(self, name: str) -> KeyState | None:
        """Look up a topic or queue in the local catalogue, which may be behind.

        An expired one is still returned, with `ttl_ms` 0, until a `refresh` has made sure that the other nodes
        know of its expiry.
        """
        topic = self._catalogue.topic(name)
        if topic is None or topic.internal:
            return None
        deadline_ms = self._table.deadlines.get(name)
        if deadline_ms is None:
            return KeyState(topic, deadline_ms=None, ttl_ms=None)
        ttl_ms = max(0, deadline_ms - self._now_ms())
        if ttl_ms == 0 and deadline_ms <= self._expiries_announced_ms:
            return None
        return KeyState(topic, deadline_ms, ttl_ms)

    def topics_from(self, topic_id: int) -> Iterator[Topic]:
        """Iterate over the local catalogue's topics in id order. The caller may pause, so some may be gone."""
        if self._topics is None:
            self._topics = list(self._catalogue.topics("topic"))
        topics = self._topics
        first = bisect_left(topics, topic_id, key=lambda topic: topic.topic_id)
        return (topics[index] for index in range(first, len(topics)))

    async def refresh(self) -> None:
        """Bring the local catalogue up to date, which makes the next `peek` linearizable.

        A topic that is then missing here is missing on every connected node, whatever its clock says. Otherwise
        a client could see that a stream is gone, and then add an entry to it through a node that is behind.
        """
        await through_failover(self._clock, self._metadata.read_barrier)
        now_ms = self._now_ms()
        if self._next_expiry_ms <= now_ms:
            await self._record_expiries()
        await self.announce_removals()
        self._expiries_announced_ms = max(self._expiries_announced_ms, now_ms)

    async def announce_removals(self) -> None:
        """Wait until the other nodes know of every topic that is missing here."""
        if self._announced_version < self._removed_version:
            version = self._catalogue.version
            await self._visibility.wait()
            self._announced_version = max(self._announced_version, version)

    @spawned("keys-create")
    async def create_topic(self, name: str, settings: dict[str, Any], user: str = "") -> None:
        """Create a topic unless the name is in use.

        The caller must `peek` afterwards, since another client may already have deleted the topic again.
        """
        await self._delete_if_expired([name])
        with suppress(AlreadyExists, NotFound):
            await through_failover(self._clock, lambda: self._admin.create("topic", name, settings, user).wait())

    def delete_topic(self, topic: Topic) -> Promise[bool]:
        """Delete a topic, and resolve with whether it still existed."""
        return self._spawn("keys-delete", self._delete_topic(topic))

    @spawned("keys-change")
    async def change(self, command: ChangeKeys) -> KeyOutcome:
        """Change strings, or the deadline of the topic with `command.topic_id`.

        Rejects with WrongKind if a string's name belongs to a topic, and with NotFound for a deleted topic.
        """
        check_value(command.value)
        if command.action == "set":
            for name in command.names:
                check_topic_name(name)
        metadata = self._metadata
        changes_topic = command.topic_id != 0
        if not changes_topic:
            await self._delete_if_expired(command.names)
        # The table stores the outcome under this id, so a retry after a failover is not applied a second time.
        request_id = [metadata.node_id, metadata.incarnation, next(self._numbers)]
        await through_failover(
            self._clock,
            lambda: metadata.submit(replace(command, request=request_id, log_time_ms=self._clock.wall_ms())),
        )
        outcome = self._table.outcome(request_id)
        if outcome is None:
            raise OutcomeUnknown("the request was applied, but this node was too slow to read its outcome")
        if changes_topic:
            await self._delete_if_expired(command.names)  # the new deadline may already have passed
            # Wait for the other nodes to learn the new deadline, or they would accept entries after it.
            await self._visibility.wait()
        return outcome

    async def submit(self, command: ExpireKeys | MoveStrings) -> None:
        """Submit a command that is safe to repeat. Its `log_time_ms` is replaced by the current time."""
        await through_failover(
            self._clock, lambda: self._metadata.submit(replace(command, log_time_ms=self._clock.wall_ms()))
        )

    async def _record_expiries(self) -> None:
        """Make the topics that have expired by this node's clock count as expired on all nodes.

        ExpireKeys does that by moving the log time, which all nodes share, past their deadlines.
        """
        if self._first_topic_deadline_ms() <= self._now_ms():
            await self.submit(ExpireKeys())  # `submit` fills in the time
        self._next_expiry_ms = self._first_topic_deadline_ms()
        # An expired topic counts as removed, so `announce_removals` must wait for this version.
        self._removed_version = self._catalogue.version

    def _first_topic_deadline_ms(self) -> float:
        """Return the earliest deadline of a topic that is after the log time."""
        table = self._table
        log_time_ms = self._catalogue.log_time_ms
        topic_names = table.deadlines.keys() - table.strings.keys()
        deadlines = (table.deadlines[name] for name in topic_names)
        return min((deadline_ms for deadline_ms in deadlines if deadline_ms > log_time_ms), default=inf)

    async def _delete_topic(self, topic: Topic) -> bool:
        may_have_deleted = False

        async def attempt() -> bool:
            nonlocal may_have_deleted
            try:
                await self._admin.delete(topic.name, topic.topic_id, unmoved="wait").wait()
            except NotFound:
                # An earlier attempt with an unknown outcome may be what deleted it.
                return may_have_deleted
            except OutcomeUnknown:
                may_have_deleted = True
                raise
            return True

        return await through_failover(self._clock, attempt)

    async def _delete_if_expired(self, names: list[str]) -> None:
        """Free the names that expired topics still hold."""
        now_ms = self._now_ms()
        if any(self._table.is_expired(name, now_ms) and name not in self._table.strings for name in names):
            await self._expire(names)

    async def _expire_periodically(self) -> None:
        while self._table.deadlines:
            is_leader = self._metadata.replica.ready
            names = self._deletable() if is_leader else []
            if names:
                with suppress(PlaitError):  # the next search tries again
                    await self._expire(names)
            await self._clock.sleep_ms(EXPIRY_INTERVAL_MS)
        self._has_expiry_task = False

    def _deletable(self) -> list[str]:
        """Return the expired keys, except those that are kept for a while after a jump of the clock."""
        table = self._table
        status = self._clock_status
        now_ns = self._clock.monotonic_ns()
        return [
            name
            for name in table.expired(self._clock.wall_ms())  # not the log time, which may be wrongly ahead
            if now_ns >= status.keeps_until_ns(table.deadlines[name])
        ]

    async def _expire(self, names: list[str]) -> None:
        # First advance the log time. Once it has passed a deadline, no command can extend that deadline, so the
        # deletion is safe.
        await self.submit(ExpireKeys())
        for name in names:
            topic = self._catalogue.topic(name)
            if topic is not None and self._table.is_expired(name, self._catalogue.log_time_ms):
                await self._delete_topic(topic)

    def _now_ms(self) -> int:
        """Return the later of this node's clock and the log time, unless the log time is wrongly far ahead."""
        log_time_ms = self._catalogue.log_time_ms
        wall_ms = self._clock.wall_ms()
        return wall_ms if self._clock_status.must_rewind(log_time_ms, wall_ms) else max(wall_ms, log_time_ms)
