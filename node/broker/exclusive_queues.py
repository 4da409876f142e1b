"""Deletes exclusive queues when the connection that owns them closes.

Each node handles its own connections, and the catalogue leader handles those of dead or restarted nodes. Pending
dead letters get a limited time to drain, because a reconnecting client may need the queue's name. All durable
state is in the catalogue.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from cluster.catalogue.machine import Catalogue
from cluster.model.commands import Command, DeleteTopic
from cluster.model.topic_settings import Settings
from replication.runtime.actor import Actor, Host, Promise

LOOK_AGAIN_MS = 250
"""Interval between deletion attempts."""
LETTERS_OUT_MS = 60_000
"""How long a closed connection's queues wait for their dead letters to drain."""
DELETES_MAX = 64
"""Maximum deletions in flight."""


class Exclusives(Actor):
    """Tracks the owners of exclusive queues and deletes orphaned queues."""

    def __init__(
        self,
        host: Host,
        catalogue: Catalogue,
        life: Callable[[], tuple[int, int]],
        newest_start: Callable[[int], int],
        leads: Callable[[], bool],
        submit: Callable[[Command], Promise[Any]],
        part: Callable[[DeleteTopic], Promise[Any]],
    ) -> None:
        """`identity` returns this node's (id, incarnation), and `leads` whether it leads the catalogue.

        Incarnations of a node below `newest_start(node)` have ended. `delete_if_drained` is like `submit`, but
        rejects while dead letters are pending.
        """
        super().__init__(host, "exclusives")
        self._catalogue = catalogue
        self._life = life
        self._newest_start = newest_start
        self._leads = leads
        self._submit = submit
        self._part = part
        self._here: dict[str, None] = {}
        """Open connections of this node that may own exclusive queues."""
        self._over: dict[str, int] = {}
        """Closed connections that may still own queues, with the deadline for draining dead letters."""
        self._under_way: dict[int, None] = {}
        self._had_turn: dict[int, None] = {}
        """Queues already tried in this round, so that those still draining do not starve the others."""

    def name_of(self, client: str) -> str:
        """Return the cluster-wide id of a client's connection."""
        node, incarnation = self._life()
        return f"{node}.{incarnation}.{client}"

    def begin(self, client: str) -> str:
        """Register a connection before it creates an exclusive queue, and return its owner id."""
        name = self.name_of(client)
        self._here[name] = None
        return name

    def end(self, client: str) -> None:
        """Schedule the deletion of a closed connection's queues."""
        name = self.name_of(client)
        self._here.pop(name, None)
        self._judge(name)

    def created(self, settings: Settings) -> None:
        """Check a new queue's owner, which may have disconnected during creation."""
        name = getattr(settings, "exclusive", None)
        if name:
            self._judge(name)

    def look(self) -> None:
        """Check all owners after a change of nodes or of the catalogue leader."""
        for name in self._catalogue.exclusive_queues:
            self._judge(name)

    def handle(self, messages: list[Any]) -> None:
        """Submit deletions for the queues of closed connections."""
        now_ns = self.host.clock.monotonic_ns()
        for name, until_ns in list(self._over.items()):
            ask = self._part if now_ns < until_ns else self._submit
            topics = self._catalogue.exclusive_queues.get(name)
            if not topics:
                del self._over[name]
                continue
            for topic in list(topics.values()):
                is_next = topic.topic_id not in self._under_way and topic.topic_id not in self._had_turn
                if is_next and len(self._under_way) < DELETES_MAX:
                    self._under_way[topic.topic_id] = self._had_turn[topic.topic_id] = None
                    asked = ask(DeleteTopic(topic.name, topic.topic_id, 0))
                    asked.then(partial(self._deleted, topic.topic_id))
        if len(self._under_way) < DELETES_MAX:
            self._had_turn.clear()
        if self._over and not self.stopped:
            self.host.alarm(now_ns + LOOK_AGAIN_MS * 1_000_000, self, None)

    def _deleted(self, topic_id: int, _: Promise[Any]) -> None:
        del self._under_way[topic_id]  # the next round retries a failed deletion

    def _judge(self, name: str) -> None:
        node, incarnation = (int(part) for part in name.split(".", 2)[:2])
        if (node, incarnation) == self._life():
            is_over = name not in self._here
        else:
            is_over = self._leads() and incarnation < self._newest_start(node)
        if is_over and name not in self._over:
            self._over[name] = self.host.clock.monotonic_ns() + LETTERS_OUT_MS * 1_000_000
            self.post(None, always=True)
