"""A session's Redis keys. `node/broker/redis/keys.py` and `strings.py` document the operations.

A Redis key is a string or a stream, and a stream is a topic. A string needs the read and write permissions on its
name. Creating, deleting or expiring a topic needs configure.

In this file, `name` is what the client calls a string or topic. The variable `key` is not a Redis key, but that
name with its namespace. The session's `Guard` makes it, and checks the user's rights.

The rights "any" and "use" both follow from any permission on a name. They differ in that an ACL that denies
Describe takes away "any", which hides the name from lists, but leaves "use".
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from msgspec.structs import replace

from cluster.catalogue.redis_keys import KeyOutcome
from cluster.model.redis_key_commands import ChangeKeys
from node.broker.access.guard import GuardedService
from node.broker.auth.rights import Right
from node.broker.redis.keys import KeyState
from node.redis_strings.index import NAMESPACE_MARK, string_prefix
from node.redis_strings.operations import Operation, Outcomes
from replication.runtime.promise import Promise, spawn


class SessionKeys(GuardedService):
    async def refresh(self) -> None:
        self._guard.require_login()
        await self._broker.keys.refresh()

    async def wait_for_change(self, name: str) -> None:
        await self._broker.keys.wait_for_change(self._guard.names.qualify(name))

    def peek(self, name: str) -> KeyState | None:
        """Look up a topic or queue on which the user has any right."""
        return self._broker.keys.peek(self._guard.visible_key(name, "use"))

    def topics_from(self, topic_id: int) -> Iterator[tuple[str, KeyState]]:
        """Iterate over the topics on which the user has any right, in id order. The caller may pause."""
        guard = self._guard
        guard.require_login()
        for topic in self._broker.keys.topics_from(topic_id):
            is_visible = guard.names.has(topic.name) and guard.is_granted(topic.name, "any")
            if not is_visible:
                continue
            state = self._broker.keys.peek(topic.name)
            if state:
                yield guard.names.unqualify(topic.name), state

    @property
    def is_unrestricted(self) -> bool:
        return self._guard.unrestricted

    def check(self, operation: Operation) -> None:
        """Raise the PlaitError with which `run` would refuse an operation on strings.

        - "stat" returns only sizes and deadlines, so any right on the name is enough. That is what "use" tests.
        - Every action but "get" and "stat" needs write permission.
        - An action that reveals the value needs read permission. That includes the increments "add" and
          "add_float", and a comparison with the value.
        """
        guard = self._guard
        if not guard.unrestricted:
            action = operation.action
            returns_value = action in ("get", "add", "add_float") or operation.wants_previous
            compares_value = "equal" in operation.conditions
            for name in operation.names:
                if action == "stat":
                    key = guard.visible_key(name, "use")  # raises if the user has no right on the name
                else:
                    key = guard.names.qualify(name)
                if action not in ("get", "stat"):
                    guard.require("write", key)
                if action == "delete":
                    guard.check_acl("topic", "delete", key)  # raises only if a Kafka ACL denies it
                if returns_value or compares_value:
                    guard.require("read", key)
        self._broker.strings.check(self._with_namespace(operation))

    async def run(self, operations: Sequence[Operation]) -> Outcomes:
        for operation in operations:
            self.check(operation)
        # A string may take the name of a topic that was just deleted. The other nodes must know that first.
        await self._broker.keys.announce_removals()
        return await self._broker.strings.run(list(map(self._with_namespace, operations)))

    def _with_namespace(self, operation: Operation) -> Operation:
        prefix = string_prefix(self._guard.names.name)
        return replace(operation, names=[prefix + name for name in operation.names]) if prefix else operation

    async def scan(self, cursor: int, count: int) -> tuple[int, list[str]]:
        """List one page of the strings on which the user has any right."""
        guard = self._guard
        guard.require_login()
        cursor, stored = await self._broker.strings.scan(cursor, count)
        prefix = string_prefix(guard.names.name)
        names = (name.removeprefix(prefix) for name in stored if name.startswith(prefix))
        # In the default namespace, `prefix` is empty and matches every string. Drop those of other namespaces,
        # whose prefixes start with NAMESPACE_MARK.
        own_names = (name for name in names if not name.startswith(NAMESPACE_MARK))
        return cursor, [name for name in own_names if guard.is_granted(guard.names.qualify(name), "any")]

    async def count(self, database: int) -> int:
        self._guard.require_administrator("count all strings")
        return await self._broker.strings.count(database)

    def require(self, right: Right, name: str) -> None:
        """Raise PermissionDenied unless the user has `right`, so that a command can check all its keys first."""
        self._guard.key(right, name)

    def create_topic(self, name: str, settings: dict[str, Any]) -> Promise[None]:
        key = self._guard.key("configure", name)
        with self._guard.log("create topic", key) as audited:
            return audited.follow(self._broker.keys.create_topic(key, settings, self._guard.user))

    def delete_topic(self, name: str, topic_id: int) -> Promise[bool]:
        key = self._guard.key("configure", name)
        topic = self._guard.catalogue.topic(key)
        if topic is None or topic.topic_id != topic_id:
            # Another client has deleted it. Answer only once the other nodes know that too.
            refreshed = spawn(self._broker.tasks, "broker/keys-refresh", self.refresh())
            return refreshed.map(lambda _: False)
        with self._guard.log("delete", key) as audited:
            return audited.follow(self._broker.keys.delete_topic(topic))

    def change(self, command: ChangeKeys) -> Promise[KeyOutcome]:
        """Change the time at which a topic expires."""
        assert command.topic_id, "strings are changed with `run`"
        key = self._guard.key("configure", command.names[0])
        # No `with` block is needed, because the audit log records no outcome for a routine request.
        self._guard.log("change expiry", key, routine=True)
        return self._broker.keys.change(replace(command, names=[key]))
