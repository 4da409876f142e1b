"""Redis strings, by their names in the default namespace, or else with their `string_prefix`.

Below feature level 7 they are in the catalogue. The first write at level 7 creates their Raft group and moves them
there. Call `KeyService.refresh` before an operation, and leave out the names that belong to topics.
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
from cluster.model.features import LEVEL_7, check_features
from cluster.model.redis_key_commands import ChangeKeys, MoveStrings
from node.broker.redis.keys import KeyService
from node.broker.service import BrokerContext, BrokerService
from node.partition.publish import PUBLISH_WAIT_MS
from node.redis_strings.index import bucket_of, database_of, string_prefix
from node.redis_strings.operations import GROWING, PAGE_BYTES, READS, Command, Outcomes, encode_command
from node.redis_strings.operations import NAMES_MAX as NAMES_MAX
from node.redis_strings.operations import REPLY_BYTES_MAX as REPLY_BYTES_MAX
from node.redis_strings.operations import Operation as Operation
from node.redis_strings.operations import Outcome as Outcome
from node.redis_strings.operations import Value as Value
from node.redis_strings.operations import first_page as first_page
from node.routing.publish_forwarder import retry_delay_ns
from node.rpc.redis.strings import CountStringsRpc, ReadStringsRpc, ScanStringsRpc, WriteStringsRpc
from plait.mapping.redis_keys import NAME_BYTES_MAX
from plait.wire.errors import BadRequest, NameInvalid, Overloaded, PlaitError, StaleGeneration
from plait.wire.names import ESCAPE, collides
from replication.machine.time_slice import TimeSlice
from replication.runtime.environment import NS_PER_MS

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
        """Return the name as the catalogue and backups have it."""
        return ESCAPE + name if collides(name, self._is_registered) else name

    def name_of(self, key: str) -> str:
        return key.removeprefix(ESCAPE) if collides(key, self._is_registered) else key

    def check(self, operation: Operation) -> None:
        """Raises BadRequest or NameInvalid for what cannot be stored."""
        if (size_bytes := max(map(len, operation.values), default=0)) > self._value_bytes_max:
            raise BadRequest(
                f"a string has at most {self._value_bytes_max:,} bytes, not {size_bytes:,}; "
                "raise --max-record-bytes"
            )
        if operation.action in GROWING and any(len(name.encode()) > NAME_BYTES_MAX for name in operation.names):
            raise NameInvalid(f"the key of a string has at most {NAME_BYTES_MAX:,} bytes; shorten it")

    async def run(self, operations: Sequence[Operation]) -> Outcomes:
        """Run the first operations in order, and at least one. A PlaitError is that of all of `first_page`."""
        operations = first_page(operations)
        is_read = all(each.action in READS for each in operations)
        if self._catalogue.topic(STRINGS_TOPIC) is None and self._catalogue.features >= LEVEL_7:
            if any(each.action in GROWING for each in operations) or (
                self._catalogue.keys.strings and not is_read
            ):
                await self._move()
            elif not self._catalogue.keys.strings:  # a cluster without strings needs no Raft group for them
                return Outcomes(0, [Outcome(0, [None] * len(each.names)) for each in operations])
        if (group := await self._group()) is None:
            try:
                return Outcomes(self._clock.wall_ms(), [await self._run_in_catalogue(operations[0])])
            except StaleGeneration:
                return await self.run(operations)
        if is_read:
            return await self._rpc.call(group, ReadStringsRpc(operations)).wait()
        return await self._write(group, operations)

    async def scan(self, cursor: int, count: int) -> tuple[int, list[str]]:
        """Return the next cursor, which is below 65,536 and 0 at the end, and about `count` names."""
        if (group := await self._group()) is not None:
            return await self._rpc.call(group, ScanStringsRpc(cursor, min(count, NAMES_MAX))).wait()
        return 0, [self.name_of(key) for key in self._catalogue.keys.strings if self._catalogue_value(key)]

    async def export(self, bucket: int, after: str) -> tuple[int, str, dict[str, Value]]:
        """Return the position of the next page, or -1, and the strings after a position. The first is (0, "")."""
        end, names = await self.scan(bucket, EXPORT_NAMES)
        positions = sorted(each for name in names if (each := (bucket_of(name), name)) > (bucket, after))
        names = [name for _, name in positions[:NAMES_MAX]]
        sizes = (await self.run([Operation("stat", names)])).items[0].values
        ends = list(accumulate(len(each or b"") for each in sizes))
        names = names[: max(1, bisect_right(ends, PAGE_BYTES))]
        outcome = (await self.run([Operation("get", names)])).items[0]
        if outcome.refusal:  # the values have grown meanwhile
            return bucket, after, {}
        position = positions[len(names) - 1] if len(names) < len(positions) else (end or -1, "")
        return *position, {name: value for name, value in zip(names, outcome.values, strict=True) if value}

    async def store(self, operations: list[Operation], is_import: bool = False) -> None:
        """Run all the operations, which need feature level 7."""
        while operations:
            page = first_page(operations[:IMPORTS_PER_COMMAND])
            if is_import and (topic := self._catalogue.topic(STRINGS_TOPIC)):
                outcomes = await self._write(topic.groups[0], page, is_import)
            else:
                outcomes = await self.run(page)
            operations = operations[len(outcomes.items) :]

    async def count(self, database: int) -> int:
        if (group := await self._group()) is not None:
            return (await self._rpc.call(group, CountStringsRpc()).wait()).get(database, 0)
        return sum(database_of(name) == database for name in (await self.scan(0, 0))[1])

    async def _write(self, group: int, operations: list[Operation], is_import: bool = False) -> Outcomes:
        clock, grows = self._clock, any(each.action in GROWING for each in operations)
        until_ns = clock.monotonic_ns() + PUBLISH_WAIT_MS * NS_PER_MS
        while True:  # a refusal after an attempt with an unknown outcome is reported as unknown, and ends the loop
            parts = encode_command(Command((self._incarnation, next(self._numbers)), operations, is_import))
            try:
                return await self._rpc.call(group, WriteStringsRpc(parts, grows)).wait()
            except Overloaded as error:
                if clock.monotonic_ns() >= until_ns:
                    raise
                await clock.sleep_until(clock.monotonic_ns() + retry_delay_ns(error))

    # Strings in the catalogue

    async def _group(self) -> int | None:
        """Return the strings' Raft group once it has them all, or None if they have not begun to move."""
        topic = self._catalogue.topic(STRINGS_TOPIC)
        if topic is not None and self._catalogue.keys.strings:
            await self._move()
        return None if topic is None else topic.groups[0]

    async def _move(self) -> None:
        """Any node may do this at any time: the catalogue's copy is frozen, and a late import is ignored."""
        async with self._moving:
            if self._catalogue.topic(STRINGS_TOPIC) is None:
                await self._keys.submit(MoveStrings(False, self._metadata.unreachable_nodes(), 0))
            table = self._catalogue.keys
            operations = [
                set_operation(self.name_of(key), value, table.deadlines.get(key))
                for key, value in table.strings.items()
            ]
            await self.store(operations, is_import=True)
            if table.strings:
                await self._keys.submit(MoveStrings(True, [], 0))

    async def _run_in_catalogue(self, operation: Operation) -> Outcome:
        keys = list(map(self.key_of, operation.names))
        if operation.action in READS:
            values = [self._catalogue_value(key) for key in keys]
            if sum(len(each) for each in values if each) > REPLY_BYTES_MAX:
                return Outcome(0, [], "too_large")
            return Outcome(len(values) - values.count(None), values)
        if operation.action.startswith("add") or len(operation.values) > 1:
            check_features(LEVEL_7, self._catalogue.features)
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
        table, now_ms = self._catalogue.keys, max(self._clock.wall_ms(), self._catalogue.log_time_ms)
        if key not in table.strings or table.is_expired(key, now_ms):
            return None
        return Value(table.strings[key], table.deadlines.get(key))

    # Topics that replace strings

    def reconcile(self, result: Result | None) -> None:
        """On the strings' leader, delete those whose name a topic has taken. None means any topic."""
        replica = self._replicas.string_replica
        if replica is None or not replica.ready:
            return
        if result is None:
            self._tasks.spawn("strings/replaced", self._delete_replaced, list(self._catalogue.topics()))
        elif isinstance(result.command, CreateTopic) and isinstance(result.value, Topic):
            self._tasks.spawn("strings/replaced", self._delete_replaced, [result.value])

    async def would_be_replaced(self, topic: str) -> bool:
        """Return whether a string has the name of a topic or queue."""
        return (await self.run([Operation("stat", [self._replaced_by(topic)])])).items[0].matched > 0

    def _replaced_by(self, topic: str) -> str:
        if self.key_of(name := self.name_of(topic)) == topic:
            return name
        namespace, _, name = name.partition(".")
        return string_prefix(namespace) + name

    async def _delete_replaced(self, topics: Iterable[Topic]) -> None:
        replica, time_slice = self._replicas.string_replica, TimeSlice(self._clock)
        for topic in topics:
            name = self._replaced_by(topic.name)
            if replica is not None and replica.state.index.get(name):
                with suppress(PlaitError):  # the next leader tries again
                    await self._metadata.read_barrier()
                    if (state := self._keys.peek(topic.name)) and not state.is_expired:
                        await replica.submit(encode_command(Command(None, [Operation("delete", [name])]))).wait()
            await time_slice.maybe_yield()


def set_operation(name: str, value: bytes, deadline_ms: int | None) -> Operation:
    return Operation("set", [name], [Value(value)], "never" if deadline_ms is None else "at", deadline_ms or 0)
