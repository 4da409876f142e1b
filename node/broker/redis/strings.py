"""Reads and writes Redis strings. Outside the default namespace, their names begin with a `string_prefix`.

Older releases (below feature level 7) keep strings in the catalogue. The first write at level 7 creates a Raft
group for them, and moves them there. That group divides them into hash *buckets*.

Strings and topics share one key space. A topic is not created while a string has its name. If two clients create
both at the same moment, the topic stays. Call `KeyService.refresh` before an operation, and leave out the names
that belong to topics.

GROWING has the actions that can create a string or enlarge it: "set", "add" and "add_float".
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from itertools import accumulate, count

import trio

from cluster.catalogue.machine import Result
from cluster.catalogue.redis_keys import STRINGS_TOPIC, VALUE_BYTES_MAX
from cluster.catalogue.topics import Topic
from cluster.model.commands import CreateTopic
from cluster.model.features import LEVEL_7
from cluster.model.redis_key_commands import ChangeKeys, MoveStrings
from node.broker.redis.keys import KeyService
from node.broker.redis.overload import through_overload
from node.broker.service import BrokerContext, BrokerService
from node.redis_strings.index import database_of, string_prefix
from node.redis_strings.operations import GROWING, PAGE_BYTES, READS, Command, Outcomes, encode_command
from node.redis_strings.operations import NAMES_MAX as NAMES_MAX
from node.redis_strings.operations import REPLY_BYTES_MAX as REPLY_BYTES_MAX
from node.redis_strings.operations import Operation as Operation
from node.redis_strings.operations import Outcome as Outcome
from node.redis_strings.operations import Value as Value
from node.redis_strings.operations import first_page as first_page
from node.rpc.redis.runs import CheckWritableRpc
from node.rpc.redis.strings import CountStringsRpc, ReadStringsRpc, ScanStringsRpc, WriteStringsRpc
from plait.wire.errors import BadRequest, InUse, NameInvalid, PlaitError, StaleGeneration
from plait.wire.mapping.redis_keys import NAME_BYTES_MAX
from plait.wire.names import ESCAPE, collides
from replication.machine.time_slice import TimeSlice
from replication.runtime.promise import Promise, resolved

IMPORTS_PER_COMMAND = 500
EXPORT_NAMES = 1_000


class StringService(BrokerService):
    """`Broker.strings`. Every operation waits through an election, and takes effect at most once."""

    def __init__(
        self, context: BrokerContext, keys: KeyService, is_registered: Callable[[str], bool], incarnation: int
    ) -> None:
        super().__init__(context)
        self._keys = keys
        self._is_registered = is_registered
        self._incarnation = incarnation
        self._value_bytes_max = max(context.limits.max_record_bytes, VALUE_BYTES_MAX)
        self._numbers = count(1)
        self._moving = trio.Lock()

    def key_of(self, name: str) -> str:
        """Return a string's name as the catalogue and backups have it. `name_of` does the reverse.

        The two differ only for a name such as "shop.x" while a namespace "shop" is registered. The catalogue would
        take it for "x" in that namespace, so it gets ESCAPE in front.
        """
        return ESCAPE + name if collides(name, self._is_registered) else name

    def name_of(self, key: str) -> str:
        return key.removeprefix(ESCAPE) if collides(key, self._is_registered) else key

    def check(self, operation: Operation) -> None:
        """Raises BadRequest or NameInvalid for what cannot be stored."""
        size_bytes = max(map(len, operation.values), default=0)
        if size_bytes > self._value_bytes_max:
            raise BadRequest(
                f"a string has at most {self._value_bytes_max:,} bytes, not {size_bytes:,}; "
                "raise --max-record-bytes"
            )
        if operation.action in GROWING and any(len(name.encode()) > NAME_BYTES_MAX for name in operation.names):
            raise NameInvalid(f"the key of a string has at most {NAME_BYTES_MAX:,} bytes; shorten it")

    async def run(self, operations: Sequence[Operation]) -> Outcomes:
        """Run as many of the operations as fit in one request, in order, and at least one.

        The caller must send the operations that have no outcome again. If this raises PlaitError, the error
        applies to all of `first_page(operations)`.
        """
        operations = first_page(operations)
        is_read = all(operation.action in READS for operation in operations)
        has_group = self._catalogue.topic(STRINGS_TOPIC) is not None
        if not has_group and self._catalogue.features >= LEVEL_7:
            # `_move` creates the Raft group, which is needed only for an operation that may change something.
            # A read of strings that are still in the catalogue takes neither branch, and is served below.
            may_create = any(operation.action in GROWING for operation in operations)
            changes_old_strings = self._catalogue.keys.strings and not is_read
            if may_create or changes_old_strings:
                await self._move()
            elif not self._catalogue.keys.strings:  # a cluster without strings needs no Raft group for them
                not_found = [Outcome(matched=0, values=[None] * len(operation.names)) for operation in operations]
                return Outcomes(now_ms=0, items=not_found)
        group = await self._group()
        if group is None:  # the strings are still in the catalogue, which runs one operation at a time
            try:
                return Outcomes(self._clock.wall_ms(), [await self._run_in_catalogue(operations[0])])
            except StaleGeneration:  # the strings have just begun to move
                return await self.run(operations)
        if is_read:
            return await self._rpc.call(group, ReadStringsRpc(operations)).wait()
        return await self._write(group, operations)

    def check_writable(self) -> Promise[None]:
        topic = self._catalogue.topic(STRINGS_TOPIC)
        return resolved(None) if topic is None else self._rpc.call(topic.groups[0], CheckWritableRpc())

    async def scan(self, cursor: int, count: int) -> tuple[int, list[str]]:
        """Return the next cursor, which is below 65,536 and 0 at the end, and about `count` names."""
        group = await self._group()
        if group is not None:
            return await self._rpc.call(group, ScanStringsRpc(cursor, min(count, NAMES_MAX))).wait()
        return 0, [self.name_of(key) for key in self._catalogue.keys.strings if self._catalogue_value(key)]

    async def clear_namespace(self, namespace: str, force: bool) -> None:
        """Delete the strings of a namespace that is being deleted. Without `force`, raise InUse if it has any."""
        prefix = string_prefix(namespace)
        cursor = 0
        while True:
            cursor, scanned = await self.scan(cursor, EXPORT_NAMES)
            names = [name for name in scanned if name.startswith(prefix)]
            if names and not force:
                raise InUse(f"namespace {namespace!r} was not deleted: it has Redis strings; pass --force")
            if names:
                await self.run([Operation("delete", names)])
            if cursor == 0:
                return

    async def first_page(self) -> dict[str, Value]:
        """Read some strings by name, so that a restore can tell that the cluster is not empty."""
        _, scanned = await self.scan(0, EXPORT_NAMES)
        names = await self._fitting_in_page(scanned[:NAMES_MAX])
        outcome = await self._run_one(Operation("get", names))
        if outcome.refusal:  # the values have grown meanwhile
            return {}
        return {name: value for name, value in zip(names, outcome.values, strict=True) if value}

    async def _fitting_in_page(self, names: list[str]) -> list[str]:
        """Return the first names whose values fit in PAGE_BYTES together, and at least one."""
        stats = await self._run_one(Operation("stat", names))
        # "stat" returns no data, but `len` still gives each value's size.
        running_bytes = list(accumulate(len(value or b"") for value in stats.values))
        fitting_count = bisect_right(running_bytes, PAGE_BYTES)
        return names[: max(1, fitting_count)]

    async def _run_one(self, operation: Operation) -> Outcome:
        outcomes = await self.run([operation])
        return outcomes.items[0]

    async def store(self, operations: list[Operation], is_import: bool = False) -> None:
        """Run all the operations, a page at a time. This needs feature level 7.

        `_move` sets `is_import`. Its writes bypass `run`, which would wait for that very move to end.
        """
        while operations:
            page = first_page(operations[:IMPORTS_PER_COMMAND])
            topic = self._catalogue.topic(STRINGS_TOPIC)
            if is_import and topic:
                outcomes = await self._write(topic.groups[0], page, is_import)
            else:
                outcomes = await self.run(page)
            operations = operations[len(outcomes.items) :]

    async def count(self, database: int) -> int:
        group = await self._group()
        if group is not None:
            return (await self._rpc.call(group, CountStringsRpc()).wait()).get(database, 0)
        _, names = await self.scan(cursor=0, count=0)  # the catalogue returns all its strings at once
        return sum(1 for name in names if database_of(name) == database)

    async def _write(self, group: int, operations: list[Operation], is_import: bool = False) -> Outcomes:
        grows = any(operation.action in GROWING for operation in operations)

        def send() -> Promise[Outcomes]:
            request_id = self._incarnation, next(self._numbers)  # the incarnation identifies this process
            parts = encode_command(Command(request_id, operations, is_import))
            return self._rpc.call(group, WriteStringsRpc(parts, grows))

        return await through_overload(self._clock, send)

    # Strings in the catalogue

    async def _group(self) -> int | None:
        """Return the strings' Raft group, or None if there is none yet. First finish any move that has begun."""
        topic = self._catalogue.topic(STRINGS_TOPIC)
        if topic is not None and self._catalogue.keys.strings:
            await self._move()
        return None if topic is None else topic.groups[0]

    async def _move(self) -> None:
        """Move the strings from the catalogue to their own Raft group.

        Several nodes may do this at once. The first `MoveStrings` creates the Raft group and freezes the
        catalogue's strings, and the second drops them. The group ignores a node's import that arrives after a
        client has written.
        """
        async with self._moving:
            if self._catalogue.topic(STRINGS_TOPIC) is None:
                await self._keys.submit(MoveStrings(is_done=False, avoid=self._metadata.unreachable_nodes()))
            table = self._catalogue.keys
            operations = [
                set_operation(self.name_of(key), value, table.deadlines.get(key))
                for key, value in table.strings.items()
            ]
            await self.store(operations, is_import=True)
            if table.strings:
                await self._keys.submit(MoveStrings(is_done=True, avoid=[]))

    async def _run_in_catalogue(self, operation: Operation) -> Outcome:
        keys = list(map(self.key_of, operation.names))
        if operation.action in READS:
            values = [self._catalogue_value(key) for key in keys]
            if sum(len(value) for value in values if value) > REPLY_BYTES_MAX:
                return Outcome(matched=0, values=[], refusal="too_large")
            return Outcome(len(values) - values.count(None), values)
        # The catalogue cannot increment a value or set several at once. Those need the strings' Raft group.
        if operation.action not in ("set", "delete", "expire") or len(operation.values) > 1:
            await self._metadata.require_level(LEVEL_7)
            return await self._run_one(operation)
        change = ChangeKeys(
            operation.action,
            keys,
            operation.values[0].data if operation.values else b"",
            operation.deadline,
            operation.deadline_ms,
            operation.conditions,
            operation.token,
            operation.wants_previous,
        )
        matched, previous = await self._keys.change(change).wait()
        return Outcome(matched, [None if previous is None else Value(previous)])

    def _catalogue_value(self, key: str) -> Value | None:
        table = self._catalogue.keys
        now_ms = max(self._clock.wall_ms(), self._catalogue.log_time_ms)
        if key not in table.strings or table.is_expired(key, now_ms):
            return None
        return Value(table.strings[key], table.deadlines.get(key))

    # Topics that replace strings

    def reconcile(self, result: Result | None) -> None:
        """On the strings' leader, delete the strings whose names topics have taken.

        `result` describes the command that the catalogue has just applied. With None, all topics are checked.
        """
        replica = self._replicas.string_replica
        if replica is None or not replica.ready:
            return
        if result is None:
            self._tasks.spawn("strings/replaced", self._delete_replaced, list(self._catalogue.topics()))
        elif isinstance(result.command, CreateTopic) and isinstance(result.value, Topic):
            self._tasks.spawn("strings/replaced", self._delete_replaced, [result.value])

    async def would_be_replaced(self, topic: str) -> bool:
        """Return whether creating a topic or queue with this name would delete a string."""
        outcome = await self._run_one(Operation("stat", [self._string_name_of_topic(topic)]))
        return outcome.matched > 0

    def _string_name_of_topic(self, topic: str) -> str:
        """Return the name of the string that has the same Redis key as a topic.

        For example, if "shop" is a registered namespace:

            topic               namespace   string
            "x"                 default     "x"
            ESCAPE + "shop.x"   default     "shop.x"
            "shop.x"            "shop"      string_prefix("shop") + "x"
        """
        name = self.name_of(topic)
        # `key_of` gives names in the default namespace, so only such a topic gets its own name back.
        is_in_default_namespace = self.key_of(name) == topic
        if is_in_default_namespace:
            return name
        namespace, _, name = name.partition(".")
        return string_prefix(namespace) + name

    async def _delete_replaced(self, topics: Iterable[Topic]) -> None:
        replica = self._replicas.string_replica
        time_slice = TimeSlice(self._clock)
        for topic in topics:
            name = self._string_name_of_topic(topic.name)
            if replica is not None and replica.state.index.get(name):
                with suppress(PlaitError):  # the next leader tries again
                    # This node's catalogue may be behind. Update it, and check that the topic still exists.
                    await self._metadata.read_barrier()
                    topic_key = self._keys.peek(topic.name)
                    if topic_key and not topic_key.is_expired:
                        delete = Command(request=None, operations=[Operation("delete", [name])])
                        await replica.submit(encode_command(delete)).wait()
            await time_slice.maybe_yield()


def set_operation(name: str, value: bytes, deadline_ms: int | None) -> Operation:
    return Operation("set", [name], [Value(value)], "never" if deadline_ms is None else "at", deadline_ms or 0)
