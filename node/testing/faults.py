"""The faults that a test has asked for, and the seeded choice of when they happen."""

from __future__ import annotations

from random import Random
from typing import Annotated, Literal

from msgspec import Meta, Struct

Kind = Literal["duplicate", "lose_confirmation", "refuse", "throttle", "disconnect"]


class Fault(Struct, forbid_unknown_fields=True):
    kind: Kind
    name: str = ""
    """A queue or topic in `namespace` or in the default namespace. Empty for all of them."""
    rate: Annotated[float, Meta(ge=0, le=1)] = 1.0
    times: Annotated[int, Meta(ge=0)] | None = None
    """Stop after this many."""
    delay_ms: Annotated[int, Meta(ge=1, le=60_000)] = 500
    """The pause of a throttle."""
    seed: int = 0
    namespace: str = ""
    injected: int = 0


class Faults:
    def __init__(self, faults: list[Fault]) -> None:
        self.active = faults
        self._randoms: dict[tuple[int, str], Random] = {}

    def clear(self) -> None:
        self.active.clear()
        self._randoms.clear()

    def has(self, kind: Kind) -> bool:
        return any(fault.kind == kind for fault in self.active)

    def strike(self, kind: Kind, *keys: str) -> Fault | None:
        """Return the fault that hits the next event of these queues or topics, if any.

        Each has its own sequence, so the traffic of the others does not change it.
        """
        for number, fault in enumerate(self.active):
            for key in keys if fault.kind == kind and fault.injected != fault.times else ():
                name = key.removeprefix(f"{fault.namespace}.")  # a test's namespace differs in each run
                if fault.name not in ("", name):
                    continue
                if (number, name) not in self._randoms:
                    self._randoms[number, name] = Random(f"{fault.seed} {kind} {name}")
                if self._randoms[number, name].random() < fault.rate:
                    fault.injected += 1
                    return fault
        return None
