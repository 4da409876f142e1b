"""Registered namespaces (AMQP's virtual hosts), each with its own exchanges and permissions.

A virtual host maps to a namespace, so every protocol sees the same queues: `orders` in the namespace `shop` is the
queue `shop.orders`. The virtual host "/" has no namespace and always exists.

So a vhost can be looked up in three ways. For example:

    `amqp_name`                  `namespace`    `name`, its key in the catalogue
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
    """The vhost's key in the catalogue's other tables: its namespace, or ROOT."""
    namespace: str
    """The prefix of the vhost's queue names, without the dot. Empty for the default virtual host."""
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
    """A "closed" vhost is being deleted. A "deleted" one stays in the table only to keep its namespace registered.

    While `shop` is registered, a queue of the default vhost named `shop.x` is stored under an escaped name.
    Clients would no longer find that queue if the registration ended.
    """

    @property
    def amqp_name(self) -> str:
        """The name that AMQP clients and RabbitMQ's API use."""
        return self.given_name or self.name

    def fields(self) -> dict[str, Any]:
        """Return the fields that differ from their defaults."""
        plain = VirtualHost(self.name, self.namespace)
        return {name: value for name, value in asdict(self).items() if value != getattr(plain, name)}

    def changed(self, fields: Mapping[str, Any]) -> VirtualHost:
        """Return a validated copy with `fields` applied. Raises NameInvalid or SettingInvalid."""
        try:
            vhost = convert(  # `name` and `namespace` come last, so that `fields` cannot change them
                {**self.fields(), **fields, "name": self.name, "namespace": self.namespace}, VirtualHost
            )
        except ValidationError as error:
            raise SettingInvalid(f"invalid virtual host: {error}") from None
        if not 0 < len(vhost.amqp_name.encode()) <= VHOST_BYTES_MAX:
            raise NameInvalid(f"the name of a virtual host has 1 to {VHOST_BYTES_MAX:,} bytes")
        if len(",".join([vhost.description, *vhost.tags])) > FIELDS_CHARACTERS_MAX:
            raise SettingInvalid(f"a description and tags have at most {FIELDS_CHARACTERS_MAX:,} characters")
        if vhost.state == "deleted":  # rename it to a placeholder, so that a new vhost can take its name
            return replace(vhost, given_name=f"\0{vhost.name}")
        return vhost


class VirtualHosts:
    """The virtual host table. Only the catalogue modifies it."""

    def __init__(self) -> None:
        self._vhosts: dict[str, VirtualHost] = {}
        self._by_namespace: dict[str, VirtualHost] = {}
        self._by_amqp_name: dict[str, VirtualHost] = {}
        self.restore([])

    def all(self) -> list[VirtualHost]:
        """Return all virtual hosts in creation order."""
        return list(self._vhosts.values())

    def get(self, name: str) -> VirtualHost | None:
        return self._vhosts.get(name)

    def of_namespace(self, namespace: str) -> VirtualHost | None:
        return self._by_namespace.get(namespace)

    def named(self, amqp_name: str) -> VirtualHost | None:
        """Look up a vhost by the name that AMQP clients use."""
        if amqp_name in self._by_amqp_name:
            return self._by_amqp_name[amqp_name]
        if amqp_name.startswith("/"):
            vhost = self._by_namespace.get(amqp_name.removeprefix("/"))
            if vhost is not None and not vhost.given_name:
                return vhost
        return None

    def name_of(self, namespace: str) -> str:
        """Return the vhost name under which a namespace's exchanges are stored, even if it is not registered."""
        vhost = self._by_namespace.get(namespace)
        return namespace if vhost is None else vhost.name

    def namespace_of(self, name: str) -> str:
        vhost = self._vhosts.get(name)
        return name if vhost is None else vhost.namespace

    def find(self, name: str) -> VirtualHost:
        vhost = self._vhosts.get(name)
        if vhost is None:
            raise NotFound(f"there is no virtual host {name!r:.300}; nothing was done: create it first")
        return vhost

    def create(self, command: CreateVirtualHost) -> bool:
        """Add a virtual host and return whether it is new. Raises NameInvalid, AlreadyExists or LimitReached."""
        check_short_text("virtual host name", command.name, min_bytes=1)
        existing = self._vhosts.get(command.name)
        if existing is None or existing.state == "deleted":
            # The `name` is free, but it must not be another vhost's `amqp_name` either.
            existing = self._by_amqp_name.get(command.name)
        if existing is not None:
            if existing.namespace == command.namespace:  # the same vhost is created again
                return False
            raise AlreadyExists(
                f"virtual host {existing.amqp_name} has the namespace {existing.namespace!r}, "
                f"not {command.namespace!r:.60}; nothing was changed"
            )
        self._add(VirtualHost(command.name, command.namespace))
        return True

    def put(self, command: PutVirtualHost) -> VirtualHost | None:
        """Create or change a vhost. With an empty `command.namespace`, only change one.

        Return the vhost if it changed. Raises like `create`, and NotFound or SettingInvalid.
        """
        existing = self.named(command.amqp_name)
        namespace = command.namespace
        if existing is None and not namespace:
            raise NotFound(f"there is no virtual host {command.amqp_name!r:.300}; nothing was changed")
        if existing is not None and namespace not in ("", existing.namespace):
            raise AlreadyExists(f"virtual host {existing.amqp_name!r} has the namespace {existing.namespace!r}")
        if existing is None:
            vhost = VirtualHost(name=namespace, namespace=namespace, given_name=command.amqp_name).changed(
                command.fields
            )
            self._add(vhost)
        else:
            vhost = existing.changed(command.fields)
            self._by_amqp_name.pop(existing.amqp_name, None)
            self._store(vhost)
        return vhost if vhost != existing else None

    def _add(self, vhost: VirtualHost) -> None:
        namespace = check_namespace(vhost.namespace)
        if namespace == "":
            raise NameInvalid(f"virtual host {vhost.amqp_name} needs a namespace; only {ROOT} has none")
        other = self._by_namespace.get(vhost.namespace)
        if other is not None:
            if other.state != "deleted":
                raise AlreadyExists(
                    f"namespace {vhost.namespace} belongs to virtual host {other.amqp_name}; {vhost.amqp_name} "
                    "was not created: choose another namespace"
                )
            self.remove(other.name)
        if len(self._vhosts) >= VIRTUAL_HOSTS_MAX:
            raise LimitReached(
                f"virtual host {vhost.amqp_name} was not created: a cluster has at most {VIRTUAL_HOSTS_MAX:,}; "
                "delete some first",
                reason="virtual_hosts",
            )
        self._store(vhost)

    def _store(self, vhost: VirtualHost) -> None:
        self._vhosts[vhost.name] = vhost
        self._by_namespace[vhost.namespace] = vhost
        if vhost.state != "deleted":
            self._by_amqp_name[vhost.amqp_name] = vhost

    def check_delete(self, name: str) -> VirtualHost:
        """Return a virtual host if it may be deleted. Raises NotFound or NameInvalid."""
        vhost = self.find(name)
        if name == ROOT:
            raise NameInvalid(f"the default virtual host {ROOT} cannot be deleted")
        return vhost

    def remove(self, name: str) -> None:
        namespace = self._vhosts.pop(name).namespace
        vhost = self._by_namespace.pop(namespace)
        self._by_amqp_name.pop(vhost.amqp_name, None)

    def to_snapshot(self) -> list[list[Any]]:
        """Return each vhost's name, namespace and any non-default fields. An unchanged ROOT gets no row."""
        rows: list[list[Any]] = []
        for vhost in self._vhosts.values():
            if fields := vhost.fields():
                rows.append([vhost.name, vhost.namespace, fields])
            elif vhost.namespace:
                rows.append([vhost.name, vhost.namespace])
        return rows

    def restore(self, vhosts: Sequence[Sequence[Any]]) -> None:
        self._vhosts = {}
        self._by_namespace = {}
        self._by_amqp_name = {}
        self._store(VirtualHost(ROOT, namespace=""))
        for name, namespace, *optional in vhosts:
            fields = optional[0] if optional else {}
            self._store(VirtualHost(name, namespace, **fields))
