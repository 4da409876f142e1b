"""Virtual hosts: the worlds that AMQP's clients name when they connect, each with its own exchanges and rights.

virtual host ──namespace──> names of queues and topics        "/" ──> orders        "shop" ──> shop.orders

A queue of a virtual host is the cluster's queue of that name in the host's namespace, so that every protocol sees
the same queues. "/" has no namespace, is there from the beginning, and stays.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from cluster.model.definition_commands import CreateVirtualHost
from cluster.model.field_tables import check_short_text
from cluster.model.names import check_namespace
from plait.wire.errors import AlreadyExists, LimitReached, NameInvalid, NotFound

ROOT = "/"
"""The virtual host of those who name none."""
VIRTUAL_HOSTS_MAX = 1_000
"""Virtual hosts of a cluster."""


@dataclass(frozen=True, slots=True)
class VirtualHost:
    """One of them."""

    name: str
    namespace: str
    """What stands before the names of its queues, with a dot between; "": nothing does."""


class VirtualHosts:
    """All of them. Changed by the catalogue alone."""

    def __init__(self) -> None:
        self._hosts = {ROOT: VirtualHost(ROOT, "")}

    def all(self) -> list[VirtualHost]:
        """All, in the order of their making."""
        return list(self._hosts.values())

    def get(self, name: str) -> VirtualHost | None:
        """The virtual host of that name."""
        return self._hosts.get(name)

    def find(self, name: str) -> VirtualHost:
        """The virtual host of that name. Raises NotFound."""
        host = self._hosts.get(name)
        if host is None:
            raise NotFound(f"there is no virtual host {name!r:.300}; nothing was done: create it first")
        return host

    def create(self, command: CreateVirtualHost) -> bool:
        """Whether that changes anything. Raises NameInvalid, AlreadyExists, LimitReached."""
        check_short_text("virtual host's name", command.name, 1)
        found = self._hosts.get(command.name)
        if found is not None:
            if found.namespace == command.namespace:
                return False
            raise AlreadyExists(
                f"virtual host {found.name} has the namespace {found.namespace!r}, not {command.namespace!r:.60}; "
                "nothing was changed"
            )
        if not check_namespace(command.namespace):
            raise NameInvalid(
                f"only {ROOT} has no namespace; virtual host {command.name} was not created: name one"
            )
        for other in self._hosts.values():
            if other.namespace == command.namespace:
                raise AlreadyExists(
                    f"namespace {command.namespace} is that of virtual host {other.name}; {command.name} was not "
                    "created: name another one"
                )
        if len(self._hosts) >= VIRTUAL_HOSTS_MAX:
            raise LimitReached(
                f"virtual host {command.name} was not created: a cluster has at most {VIRTUAL_HOSTS_MAX:,}; "
                "delete some first"
            )
        self._hosts[command.name] = VirtualHost(command.name, command.namespace)
        return True

    def removable(self, name: str) -> VirtualHost:
        """The virtual host, if it may go. Raises NotFound, NameInvalid."""
        host = self.find(name)
        if name == ROOT:
            raise NameInvalid(f"virtual host {ROOT} is always there; it was not deleted")
        return host

    def remove(self, name: str) -> None:
        """It is gone."""
        del self._hosts[name]

    # snapshots

    def plain(self) -> list[list[Any]]:
        """All but the one that is always there, as plain values."""
        return [[host.name, host.namespace] for host in self._hosts.values() if host.name != ROOT]

    def become(self, hosts: Sequence[Sequence[Any]]) -> None:
        """What `plain` gave."""
        self._hosts = {ROOT: VirtualHost(ROOT, "")}
        for name, namespace in hosts:
            self._hosts[name] = VirtualHost(name, namespace)
