"""AWS's waits after DeleteQueue and PurgeQueue (`--sqs-cooldowns`), so that tests can meet their errors."""

from __future__ import annotations

from collections import OrderedDict

from replication.runtime.environment import Environment

COOLDOWN_S = 60
COOLDOWNS_MAX = 10_000


class Cooldowns:
    """The recent deletes and purges through this node. Plait needs neither wait, so they are not replicated."""

    def __init__(self, env: Environment) -> None:
        self._clock = env.clock
        self._until_ns: OrderedDict[tuple[str, object], int] = OrderedDict()

    def start(self, action: str, queue: object) -> None:
        self._until_ns[action, queue] = self._clock.monotonic_ns() + COOLDOWN_S * 1_000_000_000
        self._until_ns.move_to_end((action, queue))
        if len(self._until_ns) > COOLDOWNS_MAX:
            self._until_ns.popitem(last=False)

    def is_running(self, action: str, queue: object) -> bool:
        until_ns = self._until_ns.get((action, queue))
        return until_ns is not None and self._clock.monotonic_ns() < until_ns
