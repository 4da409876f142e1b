"""Registered namespaces (AMQP's virtual hosts), each with its own exchanges and permissions.

A virtual host maps to a namespace, so every protocol sees the same queues: `orders` in the namespace `shop` is the
queue `shop.orders`. The virtual host "/" has no namespace and always exists.

So a host can be looked up in three ways. For example:

    `vhost`, for AMQP clients    `namespace`    `name`, its key in the cluster's metadata (the catalogue)
    "/"                          ""             "/"
    "shop" or "/shop"            "shop"         "shop"
    "My Shop" (a `given_name`)   "shop"         "shop"
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Literal

from msgspec import Struct, ValidationError, convert
from msgspec.structs import asdict, replace

from cluster.model.definition_commands import CreateVirtualHost, PutVirtualHost
from cluster.model.field_tables import check_short_text
from cluster.model.names import check_namespace
from plait.wire.errors import AlreadyExists, LimitReached, NameInvalid, NotFound, SettingInvalid

ROOT = "/"
"""The default virtual host."""
VIRTUAL_HOSTS_MAX = 1_000
"""Maximum virtual hosts per cluster."""
VHOST_BYTES_MAX = 1_024
FIELDS_CHARACTERS_MAX = 8_192


class VirtualHost(Struct, frozen=True, forbid_unknown_fields=True):
    name: str
    """The host's key in the catalogue's other tables: its namespace, or ROOT."""
    namespace: str
    """The prefix of the host's queue names, without the dot. Empty for the default virtual host."""
    given_name: str = ""
    """The name for AMQP clients. If it is empty, they reach the namespace `shop` as "shop" or as "/shop"."""
    description: str = ""
    tags: list[str] = []
    default_queue_type: Literal["classic", "quorum", "stream"] = "classic"
    protected_from_deletion: bool = False
    tracing: bool = False
    """RabbitMQ's API can set and read this, but it has no effect."""
    unlimited: dict[str, int] = {}
    """RabbitMQ's limits that were set to a negative number, by name. Real limits are stored as quotas."""
    state: Literal["open", "closed", "deleted"] = "open"
    """A "closed" host is being deleted. A "deleted" one stays in the table only to keep its namespace registered.

    While `shop` is registered, a queue of the default host named `shop.x` is stored under an escaped name. Clients
    would no longer find that queue if the registration ended.
    """

    @property
    def vhost(self) -> str:
        """The name that AMQP clients and RabbitMQ's API use."""
        return self.given_name or self.name

    def fields(self) -> dict[str, Any]:
        """Return the fields that differ from their defaults. Storing any needs feature level 8."""
        plain = VirtualHost(self.name, self.namespace)
        return {name: value for name, value in asdict(self).items() if value != getattr(plain, name)}

    def changed(self, fields: Mapping[str, Any]) -> VirtualHost:
        """Return a validated copy with `fields` applied. Raises NameInvalid or SettingInvalid."""
        try:
            host = convert(  # `name` and `namespace` come last, so that `fields` cannot change them
                {**self.fields(), **fields, "name": self.name, "namespace": self.namespace}, VirtualHost
            )
        except ValidationError as error:
            raise SettingInvalid(f"invalid virtual host: {error}") from None
        if not 0 < len(host.vhost.encode()) <= VHOST_BYTES_MAX:
            raise NameInvalid(f"the name of a virtual host has 1 to {VHOST_BYTES_MAX:,} bytes")
        if len(",".join([host.description, *host.tags])) > FIELDS_CHARACTERS_MAX:
            raise SettingInvalid(f"a description and tags have at most {FIELDS_CHARACTERS_MAX:,} characters")
        if host.state == "deleted":  # rename it to a placeholder, so that a new host can take its name
            return replace(host, given_name=f"\0{host.name}")
        return host


class VirtualHosts:
    """The virtual host table. Only the catalogue modifies it."""

    def __init__(self) -> None:
        self._hosts: dict[str, VirtualHost] = {}
        self._by_namespace: dict[str, VirtualHost] = {}
        self._by_vhost: dict[str, VirtualHost] = {}
        self.restore([])

    def all(self) -> list[VirtualHost]:
        """Return all virtual hosts in creation order."""
        return list(self._hosts.values())

    def get(self, name: str) -> VirtualHost | None:
        return self._hosts.get(name)

    def of_namespace(self, namespace: str) -> VirtualHost | None:
        return self._by_namespace.get(namespace)

    def named(self, vhost: str) -> VirtualHost | None:
        """Look up a host by the name that AMQP clients use."""
        if vhost in self._by_vhost:
            return self._by_vhost[vhost]
        if vhost.startswith("/"):
            host = self._by_namespace.get(vhost.removeprefix("/"))
            if host is not None and not host.given_name:
                return host
        return None

    def name_of(self, namespace: str) -> str:
        """Return the host name under which a namespace's exchanges are stored, even if it is not registered."""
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
        check_short_text("virtual host name", command.name, min_bytes=1)
        existing = self._hosts.get(command.name)
        if existing is None or existing.state == "deleted":
            # The `name` is free, but it must not be another host's `vhost` either.
            existing = self._by_vhost.get(command.name)
        if existing is not None:
            if existing.namespace == command.namespace:  # the same host is created again
                return False
            raise AlreadyExists(
                f"virtual host {existing.vhost} has the namespace {existing.namespace!r}, "
                f"not {command.namespace!r:.60}; nothing was changed"
            )
        self._add(VirtualHost(command.name, command.namespace))
        return True

    def put(self, command: PutVirtualHost) -> VirtualHost | None:
        """Create or change a host. With an empty `command.namespace`, only change one.

        Return the host if it changed. Raises like `create`, and NotFound or SettingInvalid.
        """
        existing = self.named(command.vhost)
        namespace = command.namespace
        if existing is None and not namespace:
            raise NotFound(f"there is no virtual host {command.vhost!r:.300}; nothing was changed")
        if existing is not None and namespace not in ("", existing.namespace):
            raise AlreadyExists(f"virtual host {existing.vhost!r} has the namespace {existing.namespace!r}")
        if existing is None:
            host = VirtualHost(name=namespace, namespace=namespace, given_name=command.vhost).changed(
                command.fields
            )
            self._add(host)
        else:
            host = existing.changed(command.fields)
            self._by_vhost.pop(existing.vhost, None)
            self._store(host)
        return host if host != existing else None

    def _add(self, host: VirtualHost) -> None:
        namespace = check_namespace(host.namespace)
        if namespace == "":
            raise NameInvalid(f"virtual host {host.vhost} needs a namespace; only {ROOT} has none")
        other = self._by_namespace.get(host.namespace)
        if other is not None:
            if other.state != "deleted":
                raise AlreadyExists(
                    f"namespace {host.namespace} belongs to virtual host {other.vhost}; {host.vhost} "
                    "was not created: choose another namespace"
                )
            self.remove(other.name)
        if len(self._hosts) >= VIRTUAL_HOSTS_MAX:
            raise LimitReached(
                f"virtual host {host.vhost} was not created: a cluster has at most {VIRTUAL_HOSTS_MAX:,}; "
                "delete some first",
                reason="virtual_hosts",
            )
        self._store(host)

    def _store(self, host: VirtualHost) -> None:
        self._hosts[host.name] = host
        self._by_namespace[host.namespace] = host
        if host.state != "deleted":
            self._by_vhost[host.vhost] = host

    def check_delete(self, name: str) -> VirtualHost:
        """Return a virtual host if it may be deleted. Raises NotFound or NameInvalid."""
        host = self.find(name)
        if name == ROOT:
            raise NameInvalid(f"the default virtual host {ROOT} cannot be deleted")
        return host

    def remove(self, name: str) -> None:
        namespace = self._hosts.pop(name).namespace
        host = self._by_namespace.pop(namespace)
        self._by_vhost.pop(host.vhost, None)

    def to_snapshot(self) -> list[list[Any]]:
        """Return each host's name, namespace and any non-default fields. An unchanged ROOT gets no row."""
        rows: list[list[Any]] = []
        for host in self._hosts.values():
            if fields := host.fields():
                rows.append([host.name, host.namespace, fields])
            elif host.namespace:
                rows.append([host.name, host.namespace])
        return rows

    def restore(self, hosts: Sequence[Sequence[Any]]) -> None:
        self._hosts = {}
        self._by_namespace = {}
        self._by_vhost = {}
        self._store(VirtualHost(ROOT, namespace=""))
        for name, namespace, *optional in hosts:
            fields = optional[0] if optional else {}
            self._store(VirtualHost(name, namespace, **fields))
