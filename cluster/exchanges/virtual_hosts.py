"""Registered namespaces (AMQP's virtual hosts), each with its own exchanges and permissions.

A virtual host maps to a namespace, so every protocol sees the same queues: `orders` in the namespace `shop` is the
queue `shop.orders`. The virtual host "/" has no namespace and always exists.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from msgspec import Struct

from cluster.model.definition_commands import CreateVirtualHost
from cluster.model.field_tables import check_short_text
from cluster.model.names import check_namespace
from plait.wire.errors import AlreadyExists, LimitReached, NameInvalid, NotFound

ROOT = "/"
"""The default virtual host."""
VIRTUAL_HOSTS_MAX = 1_000
"""Maximum virtual hosts per cluster."""


class VirtualHost(Struct, frozen=True):
    name: str
    namespace: str
    """The prefix of the host's queue names, without the dot. Empty for the default virtual host."""


class VirtualHosts:
    """The virtual host table. Only the catalogue modifies it."""

    def __init__(self) -> None:
        self._hosts: dict[str, VirtualHost] = {}
        self._by_namespace: dict[str, VirtualHost] = {}
        self.restore([])

    def all(self) -> list[VirtualHost]:
        """Return all virtual hosts in creation order."""
        return list(self._hosts.values())

    def get(self, name: str) -> VirtualHost | None:
        return self._hosts.get(name)

    def of_namespace(self, namespace: str) -> VirtualHost | None:
        return self._by_namespace.get(namespace)

    def name_of(self, namespace: str) -> str:
        """Return the virtual host of a namespace's exchanges. An unregistered namespace has exchanges too."""
        host = self._by_namespace.get(namespace)
        return namespace if host is None else host.name

    def namespace_of(self, name: str) -> str:
        host = self._hosts.get(name)
        return name if host is None else host.namespace

    def find(self, name: str) -> VirtualHost:
        host = self._hosts.get(name)
        if host is None:
            raise NotFound(f"there is no virtual host {name!r:.300}; nothing was done: create it first")
        return host

    def create(self, command: CreateVirtualHost) -> bool:
        """Add a virtual host and return whether it is new. Raises NameInvalid, AlreadyExists or LimitReached."""
        check_short_text("virtual host name", command.name, 1)
        existing = self._hosts.get(command.name)
        if existing is not None:
            if existing.namespace == command.namespace:
                return False
            raise AlreadyExists(
                f"virtual host {existing.name} has the namespace {existing.namespace!r}, "
                f"not {command.namespace!r:.60}; nothing was changed"
            )
        if not check_namespace(command.namespace):
            raise NameInvalid(f"virtual host {command.name} needs a namespace; only {ROOT} has none")
        for other in self._hosts.values():
            if other.namespace == command.namespace:
                raise AlreadyExists(
                    f"namespace {command.namespace} belongs to virtual host {other.name}; {command.name} "
                    "was not created: choose another namespace"
                )
        if len(self._hosts) >= VIRTUAL_HOSTS_MAX:
            raise LimitReached(
                f"virtual host {command.name} was not created: a cluster has at most {VIRTUAL_HOSTS_MAX:,}; "
                "delete some first",
                reason="virtual_hosts",
            )
        self._hosts[command.name] = self._by_namespace[command.namespace] = VirtualHost(
            command.name, command.namespace
        )
        return True

    def check_delete(self, name: str) -> VirtualHost:
        """Return a virtual host if it may be deleted. Raises NotFound or NameInvalid."""
        host = self.find(name)
        if name == ROOT:
            raise NameInvalid(f"the default virtual host {ROOT} cannot be deleted")
        return host

    def remove(self, name: str) -> None:
        del self._by_namespace[self._hosts.pop(name).namespace]

    def to_snapshot(self) -> list[list[Any]]:
        """Return all virtual hosts except the default one as plain values."""
        return [[host.name, host.namespace] for host in self._hosts.values() if host.name != ROOT]

    def restore(self, hosts: Sequence[Sequence[Any]]) -> None:
        self._hosts = {ROOT: VirtualHost(ROOT, "")}
        for name, namespace in hosts:
            self._hosts[name] = VirtualHost(name, namespace)
        self._by_namespace = {host.namespace: host for host in self._hosts.values()}
