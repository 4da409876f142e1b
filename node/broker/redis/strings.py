"""Reads and writes Redis strings. Outside the default namespace, their names begin with a `string_prefix`.

The first write creates a Raft group for them, which divides them into hash *buckets*.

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
from cluster.model.redis_key_commands import MoveStrings
from node.broker.redis.keys import KeyService
from node.broker.redis.overload import through_overload
from node.broker.service import BrokerContext, BrokerService
from node.migrations.redis_strings import move_strings
from node.redis_strings.index import string_prefix
from node.redis_strings.operations import GROWING, PAGE_BYTES, READS, Command, Outcomes, encode_command
from node.redis_strings.operations import NAMES_MAX as NAMES_MAX
from node.redis_strings.operations import REPLY_BYTES_MAX as REPLY_BYTES_MAX
from node.redis_strings.operations import Operation as Operation
from node.redis_strings.operations import Outcome as Outcome
from node.redis_strings.operations import Value as Value
from node.redis_strings.operations import first_page as first_page
from node.rpc.redis.runs import CheckWritableRpc
from node.rpc.redis.strings import CountStringsRpc, ReadStringsRpc, ScanStringsRpc, WriteStringsRpc
from plait.wire.errors import BadRequest, InUse, NameInvalid, PlaitError
from plait.wire.mapping.redis_keys import NAME_BYTES_MAX
from plait.wire.names import ESCAPE, collides
from replication.machine.time_slice import TimeSlice
from replication.runtime.promise import Promise, resolved

STORED_PER_COMMAND = 500
SCANNED_NAMES = 1_000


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
        self._creating = trio.Lock()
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
        group = await self._group()
        if group is None:  # a cluster without strings needs no Raft group for them
            if not any(operation.action in GROWING for operation in operations):
                not_found = [Outcome(matched=0, values=[None] * len(operation.names)) for operation in operations]
                return Outcomes(now_ms=0, items=not_found)
            group = await self.create_group()
        if is_read:
            return await self._rpc.call(group, ReadStringsRpc(operations)).wait()
        return await self._write(group, operations)

    def check_writable(self) -> Promise[None]:
        topic = self._catalogue.topic(STRINGS_TOPIC)
        return resolved(None) if topic is None else self._rpc.call(topic.groups[0], CheckWritableRpc())

    async def scan(self, cursor: int, count: int) -> tuple[int, list[str]]:
        """Return the next cursor, which is below 65,536 and 0 at the end, and about `count` names."""
        group = await self._group()
        if group is None:
            return 0, []
        return await self._rpc.call(group, ScanStringsRpc(cursor, min(count, NAMES_MAX))).wait()

    async def clear_namespace(self, namespace: str, force: bool) -> None:
        """Delete the strings of a namespace that is being deleted. Without `force`, raise InUse if it has any."""
        prefix = string_prefix(namespace)
        cursor = 0
        while True:
            cursor, scanned = await self.scan(cursor, SCANNED_NAMES)
            names = [name for name in scanned if name.startswith(prefix)]
            if names and not force:
                raise InUse(f"namespace {namespace!r} was not deleted: it has Redis strings; pass --force")
            if names:
                await self.run([Operation("delete", names)])
            if cursor == 0:
                return

    async def first_page(self) -> dict[str, Value]:
        """Read some strings by name, so that a restore can tell that the cluster is not empty."""
        while True:
            _, scanned = await self.scan(0, SCANNED_NAMES)
            names = await self._fitting_in_page(scanned[:NAMES_MAX])
            outcome = await self._run_one(Operation("get", names))
            if not outcome.refusal:  # otherwise the values have grown meanwhile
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

    async def store(self, operations: list[Operation]) -> None:
        """Run all the operations, a page at a time."""
        while operations:
            outcomes = await self.run(operations[:STORED_PER_COMMAND])
            operations = operations[len(outcomes.items) :]

    async def count(self, database: int) -> int:
        group = await self._group()
        if group is None:
            return 0
        return (await self._rpc.call(group, CountStringsRpc()).wait()).get(database, 0)

    async def _write(self, group: int, operations: list[Operation], is_import: bool = False) -> Outcomes:
        grows = any(operation.action in GROWING for operation in operations)

        def send() -> Promise[Outcomes]:
            request_id = self._incarnation, next(self._numbers)  # the incarnation identifies this process
            parts = encode_command(Command(request_id, operations, is_import))
            return self._rpc.call(group, WriteStringsRpc(parts, grows))

        return await through_overload(self._clock, send)

    async def _group(self) -> int | None:
        """Return the strings' Raft group, or None if there is none yet."""
        if self._catalogue.keys.strings:
            async with self._moving:
                await move_strings(self._catalogue, self)
        topic = self._catalogue.topic(STRINGS_TOPIC)
        return None if topic is None else topic.groups[0]

    async def create_group(self) -> int:
        """Create the strings' Raft group unless it exists, and return it."""
        async with self._creating:
            if self._catalogue.topic(STRINGS_TOPIC) is None:
                await self._keys.submit(MoveStrings(is_done=False, avoid=self._metadata.unreachable_nodes()))
        topic = self._catalogue.topic(STRINGS_TOPIC)
        assert topic is not None, "a command returns once the local catalogue has applied it"
        return topic.groups[0]

    # For node/migrations/redis_strings.py

    async def import_all(self, group: int, operations: list[Operation]) -> None:
        while operations:
            outcomes = await self._write(group, first_page(operations[:STORED_PER_COMMAND]), is_import=True)
            operations = operations[len(outcomes.items) :]

    async def drop_from_catalogue(self) -> None:
        await self._keys.submit(MoveStrings(is_done=True, avoid=[]))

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
