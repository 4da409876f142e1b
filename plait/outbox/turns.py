"""The queue through which the relays of one outbox take turns, and remember what they have sent.

A *turn* is a message in the group of a destination, so one relay at a time has it. The transaction that publishes
rows also acknowledges the turn and publishes the next one, which lists those rows. The relay that gets that turn
deletes them before it takes others. A turn without rows is a *request*, which a relay publishes for new rows.

Rule: each row that is both in Plait and in the table is listed in a turn, and no rows are taken under a request
while such a turn waits behind it. So no row is sent twice.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from hashlib import blake2b

from plait.client.client import Client
from plait.client.messages.delivery import DeliveryOptions
from plait.client.queues.browse import PeekedMessage
from plait.client.queues.queue import Queue
from plait.wire.errors import SettingInvalid, Unavailable
from plait.wire.headers.delivery import GROUP

_DISCARDING_SETTINGS = ("max_deliveries", "message_ttl_ms", "max_age_ms", "expires_ms", "auto_delete")


@dataclass(frozen=True, slots=True)
class Turn:
    destination: str
    ids: list[int] = field(default_factory=list)
    created_us: list[int] = field(default_factory=list)


class Turns:
    def __init__(self, queue: Queue) -> None:
        self.queue = queue

    @classmethod
    async def open(cls, client: Client, outbox: str) -> Turns:
        """Raises SettingInvalid if the queue could lose a turn."""
        queue = await client.queue(f"outbox.{outbox}")
        discarding = [name for name in _DISCARDING_SETTINGS if queue.settings.get(name)]
        if queue.settings.get("overflow") in ("drop-oldest", "dead-letter"):
            discarding.append("overflow")
        if discarding:
            raise SettingInvalid(
                f"The relay's queue {queue.name} has the setting {discarding[0]}, with which rows could be sent "
                "twice. Remove it, or leave this queue out of the policy that sets it."
            )
        return cls(queue)

    def transactional_id(self, destination: str) -> str:
        return f"{self.queue.name}.{_group_of(destination)}"

    def options(self, destination: str) -> DeliveryOptions:
        return {"group": _group_of(destination)}

    async def request(self, destination: str) -> None:
        await self.queue.publish(Turn(destination), **self.options(destination))

    async def exists(self, destination: str) -> bool:
        return bool(await self._find(destination))

    async def lists_rows(self, destination: str) -> bool:
        """A turn that an open transaction is publishing does not count, since it cannot commit without ours."""
        committed = [each for each in await self._find(destination) if each.state != "held" or each.deliveries]
        return any(each.json(Turn).ids for each in committed)

    async def _find(self, destination: str) -> list[PeekedMessage]:
        found: list[PeekedMessage] = []
        after = None
        while True:
            page = await self.queue.peek(header=(GROUP, _group_of(destination)), after=after)
            if page.unavailable:
                raise Unavailable(f"a partition of {self.queue.name} has no leader")
            found += page
            if (after := page.after) is None:
                return found


def _group_of(destination: str) -> str:
    return blake2b(destination.encode(), digest_size=8).hexdigest()  # a name can be too long for a group
