"""A mirror's settings, and what it knows of Plait during one connection.

A "name" is what the protocol's clients call a queue or topic. The "gateway" is Plait's listener for the other
broker's protocol.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from fnmatch import fnmatchcase

from plait.tools.mirror.cluster import PlaitCluster
from plait.tools.mirror.endpoint import Endpoint, parse_endpoint
from plait.wire.errors import BadRequest, NotFound
from plait.wire.mirror.operations import (
    DescribeSite,
    Inspect,
    ListLocal,
    ListMirrors,
    Local,
    PartitionStatus,
)
from plait.wire.mirror.registry import TEXT_CHARACTERS_MAX, Direction, Mirrored, Route
from plait.wire.names import ESCAPE, collides


@dataclass(frozen=True)
class Job:
    """The mirror's command-line options."""

    direction: Direction
    other: Endpoint
    """The broker that is not Plait."""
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
        """Whether it copies into Plait."""
        self.run = secrets.token_hex(8)
        """A random ID of this connection. Plait records it with each mirrored name, to fence other mirrors."""
        self.resources = ExitStack()
        self.blocked_by = ""
        """What holds up the whole mirror at the moment, so that it cannot answer a request either."""
        self.turn_began_s: float | None = None
        """The monotonic time at which the mirror last began to copy and measure."""
        self.unmatched = set(job.only)
        """The --only patterns that have matched no name so far."""
        self.unmatched_exclusions = set(job.exclude)
        self.local: dict[str, Local] = {}
        """Plait's queues and topics in the namespace, by name."""
        self.surveyed: set[str] = set()
        """The source's names in scope, as of the last survey."""
        self.mirrored: dict[str, Mirrored] = {}
        """The cluster's record of each mirrored queue and topic, by key."""
        self.version = -1
        """The catalogue's version when `mirrored` was read."""
        self.approvals: dict[str, str] = {}
        """By key, the id of the last request to finish that the name's mirror has approved."""
        gateway = plait.gateway(job.other.protocol, job.gateway)
        # The URL's path selects, for example, the virtual host. By default it is the same as at the other broker.
        self.gateway = replace(gateway, path=gateway.path or job.other.path)
        self.site = plait.run(DescribeSite(gateway.user))
        """Plait's ports, limits and virtual hosts."""
        if plait.namespace and gateway.protocol == "amqp":
            # AMQP selects a namespace by its virtual host, which is the path of the URL.
            hosts = {namespace: name for name, namespace in self.site.virtual_hosts.items()}
            self.gateway = replace(gateway, path=hosts.get(plait.namespace, plait.namespace))
        self.source = job.other if self.is_inbound else self.gateway
        self.target = self.gateway if self.is_inbound else job.other
        shares_address = not set(job.other.hosts).isdisjoint(gateway.hosts)
        self.refuse_itself(shares_address)
        self.refresh()

    def refresh(self) -> None:
        self.site = self.plait.run(DescribeSite(self.gateway.user))
        self.namespace = self._choose_namespace()
        # The namespaces that exist, apart from the default one, "".
        self._registered = {namespace for namespace in self.site.virtual_hosts.values() if namespace}
        self.refresh_mirrored()
        self.local = {}
        for local in self.plait.run(ListLocal()):
            key = local.name
            _, _, without_namespace = key.partition(".")
            # Invert `key_of`, by trying each way in which it can build a key: from the bare name, with ESCAPE, or
            # with the namespace. None of them fits a key of another namespace, which is thus skipped.
            for name in (key, key.removeprefix(ESCAPE), without_namespace):
                if self.key_of(name) == key:
                    self.local[name] = local

    def refresh_mirrored(self) -> None:
        listing = self.plait.run(ListMirrors(self.version))
        if listing.names is not None:  # otherwise nothing has changed
            self.version = listing.version
            self.mirrored = {record.name: record for record in listing.names}
            self.approvals = listing.approvals

    def _choose_namespace(self) -> str:
        """Return the namespace in which the gateway serves this mirror. Native requests must use the same."""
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
        """Return a name's key: NAMESPACE.NAME, or the bare name in the default namespace."""
        if self.namespace:
            return f"{self.namespace}.{name}"
        if collides(name, lambda namespace: namespace in self._registered):
            # If the namespace "shop" exists, the bare name "shop.orders" needs a prefix to stay out of it.
            return ESCAPE + name
        return name

    def inspect_queue(self, name: str) -> list[PartitionStatus]:
        """Return the partitions of one of Plait's queues, or none if it has just expired."""
        try:
            return self.plait.run(Inspect(self.key_of(name)))
        except NotFound:
            return []

    def wants(self, name: str, label: str = "") -> bool:
        """Return whether --only and --exclude select a name, and update `unmatched`.

        `label` is the name at the other broker, if it differs. A pattern may match either.
        """

        def is_matched_by(pattern: str) -> bool:
            return matches(name, pattern) or matches(label or name, pattern)

        chosen = {pattern for pattern in self.job.only if is_matched_by(pattern)}
        self.unmatched -= chosen
        if exclusions := set(filter(is_matched_by, self.job.exclude)):
            self.unmatched_exclusions -= exclusions
            return False
        if self.job.only:
            return bool(chosen)
        return self.is_inbound or self.belongs_to_protocol(name)

    def belongs_to_protocol(self, name: str) -> bool:
        """Return whether a name came to Plait through this protocol. By default, only those are copied out.

        A gateway also lists the names of other protocols, which do not belong in the other broker.
        """
        mirrored = self.mirrored.get(self.key_of(name))
        if mirrored is not None:
            return mirrored.route.protocol == self.gateway.protocol
        return name in self.local and self.local[name].created_by == self.gateway.protocol

    def is_other_broker(self, route: Route) -> bool:
        """Return whether an earlier mirror's URL has an address of this mirror's other broker, and its path."""
        other = self.job.other
        if route.protocol != other.protocol:
            return False
        try:
            earlier = parse_endpoint(route.url)
        except BadRequest:  # a long list of hosts is stored without its end
            return route.url == self.job.route.url
        default_path = "0" if other.protocol == "redis" else "/"
        has_same_path = (earlier.path or default_path) == (other.path or default_path)
        return has_same_path and not set(earlier.hosts).isdisjoint(other.hosts)

    @contextmanager
    def blocked(self, cause: str) -> Iterator[None]:
        self.blocked_by = cause
        try:
            yield
        finally:
            self.blocked_by = ""

    def refuse_itself(self, is_itself: bool) -> None:
        """Raise BadRequest if the caller has found that the other broker is this Plait cluster."""
        if is_itself:
            raise BadRequest(f"{self.job.other.url} is this Plait cluster; give the other broker's address")

    def without_secrets(self, text: str) -> str:
        return self.gateway.without_secrets(self.job.other.without_secrets(text))
