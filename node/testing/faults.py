"""The faults that a test has asked for, and the seeded choice of when they happen."""

from __future__ import annotations

from collections.abc import Sequence
from random import Random
from typing import Annotated, Any, Literal

from msgspec import Meta, Struct, convert

from node.testing.event_log import EventLog

Kind = Literal["duplicate", "lose_confirmation", "refuse", "throttle", "disconnect"]


class Fault(Struct, forbid_unknown_fields=True):
    kind: Kind
    name: str = ""
    """A queue or topic in `namespace` or in the default namespace. Empty for all of them."""
    rate: Annotated[float, Meta(ge=0, le=1)] = 1.0
    times: Annotated[int, Meta(ge=0)] | None = None
    """Stop after this many hits. None means never."""
    delay_ms: Annotated[int, Meta(ge=1, le=60_000)] = 500
    """The pause of a throttle."""
    seed: int = 0
    namespace: str = ""
    injected: int = 0
    """The number of hits so far."""


class Faults:
    """The active faults. Each change is an event in a log that the nodes share.

    Every node applies the same events, so they agree on each hit and count it once.
    """

    def __init__(self, log: EventLog) -> None:
        self._log = log
        self._active: list[Fault] = []
        self._randoms: dict[tuple[int, str], Random] = {}  # by (index in `_active`, queue or topic name)
        self._notes: dict[str, Any] = {}

    @property
    def active(self) -> list[Fault]:
        self._apply(self._log.read())
        return self._active

    def add(self, fault: Fault) -> None:
        self._submit("add", fault)

    def clear(self) -> None:
        self._submit("clear")

    def reset(self) -> None:
        self.clear()
        self._submit("forget")  # drops the notes
        self._log.truncate()

    def has(self, kind: Kind) -> bool:
        return any(fault.kind == kind for fault in self.active)

    def strike(self, kind: Kind, *keys: str) -> Fault | None:
        """Decide whether a fault of this kind hits the current operation. Return that fault, or None.

        `keys` names the operation's queues or topics, with their namespace's prefix. Each queue or topic has its
        own random sequence, so the traffic of the others does not change it.
        """
        if not self.has(kind) or not self._candidates(kind, keys):
            return None
        return self._submit("strike", kind, keys)

    def refund(self, fault: Fault) -> None:
        """Take back a hit that had no effect."""
        active = self.active
        if fault in active:
            self._submit("refund", active.index(fault))

    def note(self, key: tuple[object, ...], value: object) -> None:
        """Remember a JSON value, for whichever node serves the consumer next."""
        self._submit("note", repr(key), value)

    def noted(self, key: tuple[object, ...]) -> Any:
        self._apply(self._log.read())
        return self._notes.get(repr(key))

    def _submit(self, *event: object) -> Fault | None:
        """Append an event to the log. Apply it after those of other nodes that this node has not read yet."""
        return self._apply(self._log.append(*event))

    def _apply(self, events: list[list[Any]]) -> Fault | None:
        """Apply events from the log. Return the fault that the last "strike" among them hit, if any."""
        hit = None
        for event in events:
            match event:
                case ["add", fault]:
                    self._active.append(convert(fault, Fault))
                case ["strike", kind, keys]:
                    hit = self._draw(kind, keys)
                case ["refund", number] if number < len(self._active):
                    self._active[number].injected -= 1
                case ["note", key, value]:
                    self._notes[key] = value
                case ["clear"]:
                    self._active = []
                    self._randoms = {}
                case ["forget"]:
                    self._notes = {}
        return hit

    def _candidates(self, kind: Kind, keys: Sequence[str]) -> list[tuple[int, str]]:
        """Return (fault number, queue or topic name) for each fault that may hit one of `keys`.

        The number is an index in `_active`. The names lack the test's namespace, because they seed the random
        sequences, and the namespace differs in each run.
        """
        candidates = []
        for number, fault in enumerate(self._active):
            is_used_up = fault.injected == fault.times
            if fault.kind != kind or is_used_up:
                continue
            for key in keys:
                name = key.removeprefix(f"{fault.namespace}.")
                if fault.name in ("", name):
                    candidates.append((number, name))
        return candidates

    def _draw(self, kind: Kind, keys: Sequence[str]) -> Fault | None:
        for number, name in self._candidates(kind, keys):
            fault = self._active[number]
            if (number, name) not in self._randoms:
                self._randoms[number, name] = Random(f"{fault.seed} {kind} {name}")
            if self._randoms[number, name].random() < fault.rate:
                fault.injected += 1
                return fault
        return None
