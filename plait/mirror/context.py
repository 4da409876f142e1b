"""A mirror's settings, and what it knows of Plait during one connection."""

from __future__ import annotations

import secrets
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from fnmatch import fnmatchcase

from plait.mirror.cluster import PlaitCluster
from plait.mirror.endpoint import Endpoint
from plait.mirror_protocol.operations import DescribeSite, ListLocal, Local
from plait.mirror_protocol.registry import TEXT_CHARACTERS_MAX, Direction, Mirrored, Route
from plait.wire.errors import BadRequest
from plait.wire.names import ESCAPE, collides


@dataclass(frozen=True)
class Job:
    direction: Direction
    other: Endpoint
    gateway: Endpoint | None = None
    management: Endpoint | None = None
    """RabbitMQ's HTTP API."""
    only: list[str] = field(default_factory=list)
    exclude: list[str] = field(default_factory=list)
    once: bool = False
    force: bool = False
    discovered: dict[str, set[str]] = field(default_factory=dict)
    """The addresses of each Kafka cluster's brokers, by its URL. They are kept for the next connection."""

    @property
    def route(self) -> Route:
        return Route(self.direction, self.other.protocol, self.other.url[:TEXT_CHARACTERS_MAX])


def matches(name: str, pattern: str) -> bool:
    return name == pattern or fnmatchcase(name, pattern)


class Context:
    def __init__(self, job: Job, plait: PlaitCluster, notice: Callable[[str], None]) -> None:
        self.job = job
        self.plait = plait
        self.notice = notice
        """Tells the operator something once."""
        self.is_inbound = job.direction == "from"
        self.run = secrets.token_hex(8)
        self.resources = ExitStack()
        self.waits_for = ""
        """What holds up the copy at the moment."""
        self.unmatched = set(job.only)
        self.local: dict[str, Local] = {}
        """Plait's queues and topics in the namespace, by name."""
        self.mirrored: dict[str, Mirrored] = {}
        """By key."""
        gateway = plait.gateway(job.other.protocol, job.gateway)
        self.gateway = replace(gateway, path=gateway.path or job.other.path)
        self.site = plait.run(DescribeSite(gateway.user))
        if plait.namespace and gateway.protocol == "amqp":
            hosts = {namespace: name for name, namespace in self.site.virtual_hosts.items()}
            self.gateway = replace(gateway, path=hosts.get(plait.namespace, plait.namespace))
        self.source = job.other if self.is_inbound else self.gateway
        self.target = self.gateway if self.is_inbound else job.other
        self.refuse_itself(not set(job.other.hosts).isdisjoint(gateway.hosts))
        self.refresh()

    def refresh(self) -> None:
        self.site = self.plait.run(DescribeSite(self.gateway.user))
        self._namespace = self._choose_namespace()
        self._registered = set(filter(None, self.site.virtual_hosts.values()))
        self.mirrored = self.plait.mirrored()
        self.local = {}
        for each in self.plait.run(ListLocal()):
            for name in (each.name, each.name.removeprefix(ESCAPE), each.name.partition(".")[2]):
                if self.key_of(name) == each.name:
                    self.local[name] = each

    def _choose_namespace(self) -> str:
        """It must be the one that the gateway uses."""
        if self.gateway.protocol == "amqp":
            host = self.gateway.path or "/"
            return self.site.virtual_hosts.get(host, host.removeprefix("/"))
        if self.gateway.protocol == "sqs":
            return self.plait.namespace
        if self.plait.namespace not in ("", self.site.user_namespace):
            raise BadRequest(
                f"{self.gateway.protocol} clients work in their user's namespace; "
                f"log in to --gateway as a user of {self.plait.namespace!r}"
            )
        return self.site.user_namespace

    def key_of(self, name: str) -> str:
        if self._namespace:
            return f"{self._namespace}.{name}"
        return ESCAPE + name if collides(name, self._registered.__contains__) else name

    def wants(self, name: str, label: str = "") -> bool:
        """`label` is the other broker's spelling, if it differs."""
        spellings = {name, label or name}
        chosen = {pattern for pattern in self.job.only for each in spellings if matches(each, pattern)}
        self.unmatched -= chosen
        if any(matches(each, pattern) for pattern in self.job.exclude for each in spellings):
            return False
        if self.job.only:
            return bool(chosen)
        return self.is_inbound or self._belongs_to_protocol(name)

    def _belongs_to_protocol(self, name: str) -> bool:
        """Each gateway also shows the other protocols' names, which have no place in this broker."""
        mirrored = self.mirrored.get(self.key_of(name))
        if mirrored is not None:
            return mirrored.route.protocol == self.gateway.protocol
        return name in self.local and self.local[name].created_by == self.gateway.protocol

    def refuse_itself(self, is_itself: bool) -> None:
        if is_itself:
            raise BadRequest(f"{self.job.other.url} is this Plait cluster; give the other broker's address")

    def without_secrets(self, text: str) -> str:
        return self.gateway.without_secrets(self.job.other.without_secrets(text))
