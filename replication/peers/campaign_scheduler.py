"""Actor that grants free election slots to waiting Raft groups."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from replication.peers.campaigns import Campaigns
from replication.runtime.actor import Actor, Host, MailboxFull


class Line(Actor):
    """Drives a `CampaignLimiter` with the clock. Mailbox messages only wake the actor."""

    def __init__(self, host: Host, campaigns: Campaigns) -> None:
        super().__init__(host, "peers/campaigns")
        self._campaigns = campaigns
        self._turns: dict[int, Callable[[], None]] = {}

    def may_start(self, group: int, turn: Callable[[], None]) -> bool:
        """Return whether the group may campaign now. If not, the callback runs when it gets a slot."""
        may = self._campaigns.may_start(group, self.host.clock.monotonic_ns())
        if may:
            self._turns.pop(group, None)
        else:
            self._turns[group] = turn
            self._wait()
        return may

    def ended(self, group: int) -> None:
        """Release the group's slot or remove it from the queue."""
        self._turns.pop(group, None)
        self._campaigns.ended(group)
        if self._campaigns.waiting and not self._scheduled:
            self.post(None)

    def handle(self, messages: list[Any]) -> None:
        """Grant free slots to waiting groups."""
        while (group := self._campaigns.next(self.host.clock.monotonic_ns())) is not None:
            try:
                self._turns.pop(group)()
            except MailboxFull:  # the group is overloaded, so pass the slot on
                self._campaigns.ended(group)
        self._wait()

    def _wait(self) -> None:
        deadline_ns = self._campaigns.next_deadline_ns()
        if deadline_ns is not None and deadline_ns != self.alarm_ns and not self.stopped:
            self.host.alarm(deadline_ns, self, None)
