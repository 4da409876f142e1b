"""Removes subscriptions that are not durable when nobody has consumed them for a while.

    its last consumer is cut off ──VANISH_MS without one──> Vanish ──> gone, unless somebody has come meanwhile

One that cancels takes the subscription with it at once (cluster/catalogue/subscriptions.py); this is for those whose
connection broke, and who may be back in a moment, and for subscriptions whose dead letters were not out yet.

One per node; works on the one that leads the catalogue. It keeps nothing that matters: whoever leads next begins
to wait anew.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from cluster.catalogue.machine import Catalogue
from cluster.model.subscription_commands import Vanish
from replication.runtime.actor import Actor, Host, Promise

VANISH_MS = 10_000
"""How long a subscription that is not durable stays without a consumer when its last one was cut off."""
LOOK_MS = 1_000
"""Time between two looks while there is such a one."""


class Vanishing(Actor):
    """See above."""

    def __init__(self, host: Host, catalogue: Catalogue, part: Callable[[Vanish], Promise[Any]]) -> None:
        """`part`: have it applied to the catalogue, unless dead letters are on their way from the subscription."""
        super().__init__(host, "vanishing")
        self._catalogue = catalogue
        self._part = part
        self._leads = False
        self._since_ns: dict[tuple[int, int], int] = {}
        """When one was first seen without a consumer, by its id and how many it had had."""
        self._under_way: dict[tuple[int, int], None] = {}

    def standing(self, leads: bool) -> None:
        """This node leads the catalogue, and serves; or it does not."""
        self._leads = leads
        self._since_ns.clear()
        self.look()

    def look(self) -> None:
        """Somebody may have come, or gone."""
        if self._leads and not self._scheduled:
            self.post(None, always=True)

    def handle(self, messages: list[Any]) -> None:
        """Look who is alone, and for how long."""
        if not self._leads:
            return
        now_ns = self.host.clock.monotonic_ns()
        catalogue = self._catalogue
        alone = catalogue.subscriptions.unattended(catalogue.consumer_may_live)
        keys = [(each.subscription_id, each.attended) for each in alone]
        self._since_ns = {key: self._since_ns.get(key, now_ns) for key in keys}
        for key, since_ns in self._since_ns.items():
            if now_ns - since_ns >= VANISH_MS * 1_000_000 and key not in self._under_way:
                self._under_way[key] = None
                self._part(Vanish(*key, 0)).then(partial(self._asked, key))
        if self._since_ns:
            self.host.alarm(now_ns + LOOK_MS * 1_000_000, self, None)

    def _asked(self, key: tuple[int, int], _: Promise[Any]) -> None:
        del self._under_way[key]  # if it is still there, the next look asks again
