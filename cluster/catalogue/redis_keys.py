"""The table of Redis keys in the catalogue, which is the cluster's replicated metadata.

The table has the times at which Redis streams expire, and in older clusters also the Redis strings. The streams
themselves are stored as topics.

From feature level 7 on, the strings move to a Raft group of their own. Strings share their names with topics and
queues. Creating a topic or queue replaces a string of the same name.

A request is identified by (node, incarnation, number), where the incarnation counts the node's starts. Recent
outcomes are kept, so that a retry is applied only once. A command with a `topic_id` is for that topic, and one
without is for strings. A deadline of `inf` means that a key never expires.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Sequence
from math import inf
from typing import NamedTuple

from msgspec import msgpack

from cluster.catalogue.topics import Topics
from cluster.model.redis_key_commands import ChangeKeys, conditions_hold, new_deadline, stored_deadline
from plait.wire.errors import BadRequest, LimitReached, NotFound, OutcomeUnknown, StaleGeneration, WrongKind
from plait.wire.names import ESCAPE
from plait.wire.native.requests.backup import STRINGS_TOPIC as STRINGS_TOPIC

VALUE_BYTES_MAX = 256 * 1_024
STRINGS_BYTES_MAX = 32 * 1_048_576
"""Maximum size of all strings of a cluster, with their names and ENTRY_BYTES each."""
OUTCOMES_BYTES_MAX = 4 * 1_048_576
"""Maximum size of the outcomes that are kept for repeated requests, with ENTRY_BYTES each."""
ENTRY_BYTES = 256
"""The overhead that each string and each outcome counts against these limits."""


class KeyOutcome(NamedTuple):
    matched: int
    """How many keys met the conditions."""
    previous: bytes | None
    """The first key's value before the command, if it had one and the command has `wants_previous`."""


class Keys:
    """Only the catalogue modifies the table. Expired keys stay in it until `expire` is called."""

    def __init__(self, topics: Topics) -> None:
        self._topics = topics
        self.restore(b"")  # defines the other attributes

    def __bool__(self) -> bool:
        """Return whether the table has any contents."""
        # A table with strings always has outcomes: setting a string stores one, and the newest is never dropped.
        return bool(self._outcomes or self.deadlines)

    def is_expired(self, name: str, now_ms: int) -> bool:
        return self.deadlines.get(name, inf) <= now_ms

    def expired(self, now_ms: int) -> list[str]:
        return [name for name, deadline_ms in self.deadlines.items() if deadline_ms <= now_ms]

    def outcome(self, request: Sequence[int]) -> KeyOutcome | None:
        """Return the outcome of a recently applied request."""
        return self._outcomes.get(tuple(request))

    def change(self, command: ChangeKeys, now_ms: int) -> bool:
        """Apply a command and return whether it is new. Raises PlaitError without changing anything."""
        request = tuple(command.request)
        node, *position = request  # [incarnation, number] orders one node's requests
        if request in self._outcomes:
            return False
        may_be_forgotten = position <= self._forgotten.get(node, [])  # [] sorts before every position
        if may_be_forgotten:
            raise OutcomeUnknown("the request took too long and may have been applied", forgotten=True)
        is_for_strings = command.topic_id == 0
        if is_for_strings and self._topics.get(STRINGS_TOPIC) is not None:
            raise StaleGeneration("the strings have left the catalogue; nothing was changed")
        names = list(dict.fromkeys(command.names))
        for name in names:
            self._check_kind(name, command.topic_id)
        previous = self._value(names[0], now_ms) if command.wants_previous else None
        deadlines = {name: self._new_deadline(command, name, now_ms) for name in names}
        matched = [name for name in names if self._matches(command, name, deadlines[name], now_ms)]
        if command.action == "set" and matched:
            self._check_room(matched, command.value)
        for name in matched:
            if command.action == "set":
                self._put(name, command.value, deadlines[name])
            elif command.action == "delete":
                self.remove(name)
            else:  # "expire"
                self._set_deadline(name, deadlines[name])
        self._remember(request, KeyOutcome(len(matched), previous))
        return True

    def expire(self, now_ms: int) -> None:
        """Remove expired strings. An expired topic keeps its deadline until it is deleted."""
        for name in self.expired(now_ms):
            if name in self.strings:
                self.remove(name)

    def remove(self, name: str) -> None:
        self.deadlines.pop(name, None)
        if name in self.strings:
            self._strings_bytes -= _size_bytes(name, self.strings.pop(name))

    def drop_strings(self) -> None:
        for name in list(self.strings):
            self.remove(name)

    def follow_namespace(self, namespace: str, is_registered: bool) -> None:
        """Rename the strings that a namespace's registration or deletion would hide.

        All strings are in the default namespace. While the namespace `shop` is registered, the name `shop.a`
        belongs to it, so a string of that name is stored with the prefix ESCAPE, as `/shop.a`. To keep the two
        apart, a string that is already named `/shop.a` becomes `//shop.a`. The namespace's deletion reverses this.
        """
        names = [name for name in self.strings if name.lstrip(ESCAPE).startswith(f"{namespace}.")]
        moved = [(name, self.strings[name], self.deadlines.get(name, inf)) for name in names]
        for name in names:
            self.remove(name)
        for name, value, deadline in moved:
            renamed = ESCAPE + name if is_registered else name.removeprefix(ESCAPE)
            if self._topics.get(renamed) is None:  # otherwise the topic replaces the string
                self._put(renamed, value, deadline)

    def _put(self, name: str, value: bytes, deadline: float) -> None:
        self.remove(name)
        self.strings[name] = value
        self._strings_bytes += _size_bytes(name, value)
        self._set_deadline(name, deadline)

    def _value(self, name: str, now_ms: int) -> bytes | None:
        return None if self.is_expired(name, now_ms) else self.strings.get(name)

    def _check_kind(self, name: str, topic_id: int) -> None:
        topic = self._topics.get(name)
        expects_topic = topic_id != 0
        if expects_topic and (topic is None or topic.topic_id != topic_id):
            raise NotFound(f"{name} was deleted; nothing was changed")
        if topic is not None and not expects_topic:
            raise WrongKind(f"{name} is a {topic.kind}, not a string; nothing was changed")

    def _check_room(self, names: list[str], value: bytes) -> None:
        added = sum(_size_bytes(name, value) for name in names)
        freed = sum(_size_bytes(name, self.strings[name]) for name in names if name in self.strings)
        if self._strings_bytes + added - freed > STRINGS_BYTES_MAX:
            raise LimitReached(
                f"{names[0]} was not set: a cluster's strings take at most {STRINGS_BYTES_MAX:,} bytes; "
                "delete some, or set them with an expiry",
                reason="string_bytes",
            )

    def _deadline(self, name: str, now_ms: int) -> float:
        return inf if self.is_expired(name, now_ms) else self.deadlines.get(name, inf)

    def _new_deadline(self, command: ChangeKeys, name: str, now_ms: int) -> float:
        return new_deadline(command.deadline, command.deadline_ms, self._deadline(name, now_ms), now_ms)

    def _matches(self, command: ChangeKeys, name: str, deadline: float, now_ms: int) -> bool:
        value = self._value(name, now_ms)
        current_deadline = self._deadline(name, now_ms)
        is_for_topic = command.topic_id != 0
        if is_for_topic:
            exists = not self.is_expired(name, now_ms)
        else:
            exists = value is not None
        # `token` is the value that the condition "equal" expects.
        holds = conditions_hold(command.conditions, exists, value == command.token, current_deadline, deadline)
        return (exists or command.action == "set") and holds

    def _set_deadline(self, name: str, deadline: float) -> None:
        deadline_ms = stored_deadline(deadline)
        if deadline_ms is None:
            self.deadlines.pop(name, None)
        else:
            self.deadlines[name] = deadline_ms

    def _remember(self, request: tuple[int, ...], outcome: KeyOutcome) -> None:
        self._outcomes[request] = outcome
        self._outcomes_bytes += _size_bytes("", outcome.previous)
        while self._outcomes_bytes > OUTCOMES_BYTES_MAX:
            (node, *position), oldest = self._outcomes.popitem(last=False)
            self._outcomes_bytes -= _size_bytes("", oldest.previous)
            self._forgotten[node] = max(position, self._forgotten.get(node, []))

    def to_snapshot(self) -> bytes:
        """Encode the table in insertion order. Canonical CBOR would block the event loop for much longer."""
        outcomes = [(*request, *outcome) for request, outcome in self._outcomes.items()]
        return msgpack.encode([self.strings, self.deadlines, outcomes, self._forgotten])

    def restore(self, snapshot: bytes) -> None:
        """Restore the result of `to_snapshot`, or clear the table if that is empty."""
        strings, deadlines, outcomes, forgotten = msgpack.decode(snapshot) if snapshot else ({}, {}, [], {})
        self.strings: dict[str, bytes] = strings
        self.deadlines: dict[str, int] = deadlines
        """When strings and topics expire, in milliseconds since the epoch."""
        self._outcomes: OrderedDict[tuple[int, ...], KeyOutcome] = OrderedDict()
        for node, incarnation, number, matched, previous in outcomes:
            self._outcomes[node, incarnation, number] = KeyOutcome(matched, previous)
        self._forgotten: dict[int, list[int]] = forgotten
        """Maps each node to the highest [incarnation, number] of its requests whose outcomes were dropped."""
        self._strings_bytes = sum(_size_bytes(name, value) for name, value in strings.items())
        self._outcomes_bytes = sum(_size_bytes("", outcome.previous) for outcome in self._outcomes.values())


def check_value(value: bytes) -> None:
    if len(value) > VALUE_BYTES_MAX:
        raise BadRequest(
            f"a string has at most {VALUE_BYTES_MAX:,} bytes, not {len(value):,}; add larger values to a stream"
        )


def _size_bytes(name: str, value: bytes | None) -> int:
    return ENTRY_BYTES + len(name) + len(value or b"")
