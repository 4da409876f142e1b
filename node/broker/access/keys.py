"""A session's Redis keys. `node/broker/keys.py` documents the operations.

Strings need the read and write permissions of their names. Creating, deleting or expiring a topic needs configure.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Any

from cluster.catalogue.keys import KeyOutcome
from cluster.model.key_commands import ChangeKeys
from node.broker.access.control import RIGHTS, Right
from node.broker.access.guard import Guard
from node.broker.access.services import Services
from node.broker.keys import KeyState
from node.broker.requests import map_result
from replication.runtime.actor import Promise


class SessionKeys:
    def __init__(self, broker: Services, guard: Guard) -> None:
        self._broker = broker
        self._guard = guard

    def refresh(self) -> Promise[None]:
        self._guard.require_login()
        return self._broker.keys.refresh()

    async def wait_for_change(self) -> None:
        await self._broker.keys.changed.wait()

    def peek(self, name: str) -> KeyState | None:
        """Look up a name on which the user has any right. A string's value is left empty; see `value`."""
        return _without_value(self._broker.keys.peek(self._guard.visible_key(name)))

    def value(self, name: str) -> bytes | None:
        state = self._broker.keys.peek(self._guard.key("read", name))
        return None if state is None else state.value

    def local_keys(self) -> Iterator[tuple[str, KeyState]]:
        """Iterate over the names on which the user has any right, like `peek`. The caller may pause."""
        guard = self._guard
        guard.require_login()
        for key in self._broker.keys.local_names():
            is_visible = guard.names.has(key) and guard.is_granted(key, *RIGHTS)
            if is_visible and (state := _without_value(self._broker.keys.peek(key))):
                yield guard.names.unqualify(key), state

    def require(self, right: Right, name: str) -> None:
        """Raise PermissionDenied unless the user has `right`, so that a command can check all its keys first."""
        self._guard.key(right, name)

    def create_topic(self, name: str, settings: dict[str, Any]) -> Promise[None]:
        key = self._guard.key("configure", name)
        self._guard.log("create topic", key)
        return self._broker.keys.create_topic(key, settings)

    def delete_topic(self, name: str, topic_id: int) -> Promise[bool]:
        key = self._guard.key("configure", name)
        topic = self._guard.catalogue.topic(key)
        if topic is None or topic.topic_id != topic_id:
            return map_result(self.refresh(), lambda _: False)  # waits until the other nodes know too
        self._guard.log("delete", key)
        return self._broker.keys.delete_topic(topic)

    def change(self, command: ChangeKeys) -> Promise[KeyOutcome]:
        guard = self._guard
        keys = [guard.key("configure" if command.topic_id else "write", name) for name in command.names]
        if command.wants_previous or "equal" in command.conditions:
            for key in keys:
                guard.require("read", key)
        if command.topic_id:
            guard.log("change expiry", keys[0])
        return self._broker.keys.change(replace(command, names=keys))


def _without_value(state: KeyState | None) -> KeyState | None:
    return replace(state, value=b"") if state is not None and state.value else state
