"""Queues that belong to a connection, and go with it.

    connection ends ──> its node has its queues deleted, until they are
    node ends, or is dead ──> whoever leads the catalogue does that for the lives of nodes that are over

Dead letters that are on their way from there get out before, if that does not take too long: nobody can use such a
queue any more, but whoever comes back may want its name.
Nothing of it is kept beside the catalogue: whoever looks next finds what is left.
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
"""Time between two looks while there is a queue to delete."""
LETTERS_OUT_MS = 60_000
"""How long the queues of a connection that is over wait for their dead letters to get out."""
DELETES_MAX = 64
"""Queues whose deletion may be under way."""


class Exclusives(Actor):
    """One per node."""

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
        """`life`: this node's id and incarnation; `newest_start`: see Whereabouts; `leads`: the catalogue.

        `part`: as `submit`, but refused while dead letters are on their way from the queue.
        """
        super().__init__(host, "exclusives")
        self._catalogue = catalogue
        self._life = life
        self._newest_start = newest_start
        self._leads = leads
        self._submit = submit
        self._part = part
        self._here: dict[str, None] = {}
        """Connections of this node that may have such queues."""
        self._over: dict[str, int] = {}
        """Connections that are over, and may have some still; and until when these wait for their dead letters."""
        self._under_way: dict[int, None] = {}
        self._had_turn: dict[int, None] = {}
        """Queues that are not asked for again before all others were: they may wait for their dead letters."""

    def name_of(self, client: str) -> str:
        """What a client's connection is called in the whole cluster."""
        node, incarnation = self._life()
        return f"{node}.{incarnation}.{client}"

    def begin(self, client: str) -> str:
        """A client is about to make such a queue; what its connection is called."""
        name = self.name_of(client)
        self._here[name] = None
        return name

    def end(self, client: str) -> None:
        """A client's connection is over."""
        name = self.name_of(client)
        self._here.pop(name, None)
        self._judge(name)

    def created(self, settings: Settings) -> None:
        """There is a new topic or queue: its connection may have ended while it was being made."""
        name = getattr(settings, "exclusive", None)
        if name:
            self._judge(name)

    def look(self) -> None:
        """Nodes have come or gone, or this one leads the catalogue now: connections may be over."""
        for name in self._catalogue.exclusive_queues:
            self._judge(name)

    def handle(self, messages: list[Any]) -> None:
        """Have the queues deleted of connections that are over."""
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
        del self._under_way[topic_id]  # if it is still there, the next look finds it

    def _judge(self, name: str) -> None:
        node, incarnation = (int(part) for part in name.split(".", 2)[:2])
        if (node, incarnation) == self._life():
            is_over = name not in self._here
        else:
            is_over = self._leads() and incarnation < self._newest_start(node)
        if is_over and name not in self._over:
            self._over[name] = self.host.clock.monotonic_ns() + LETTERS_OUT_MS * 1_000_000
            self.post(None, always=True)
