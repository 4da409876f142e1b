"""Create what a RabbitMQ export defines. Nothing is changed or deleted, so an import can be repeated."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TypeVar, cast

import msgspec

from plait import Client, Exchange, PlaitError, connect
from plait.cli.rabbitmq.users import import_user
from plait.client.exchange import ExchangeType
from plait.rabbitmq_definitions import Binding, Definitions, InHost, Permission, Policy, Resource, Table
from plait.wire.errors import AuthenticationFailed, Closed, NameInvalid, NotFound
from plait.wire.names import ESCAPE, collides
from plait.wire.native.requests.exchanges import PREDECLARED
from plait.wire.queue_arguments import ARGUMENTS, parse_declaration

T = TypeVar("T", bound=InHost)
KINDS = ("vhost", "policy", "exchange", "queue", "binding", "user", "permission")


class Unmapped(msgspec.Struct):
    kind: str
    vhost: str | None
    name: str
    reason: str
    failed: bool
    """Whether an object of KINDS is missing, and not only a detail or a feature that Plait lacks."""


class Importer:
    """`default_host` receives the objects that name no virtual host."""

    def __init__(self, definitions: Definitions, default_host: str, open_client: Callable[[str], connect]) -> None:
        self.created = dict.fromkeys(KINDS, 0)
        self.existing = dict.fromkeys(KINDS, 0)
        self.unmapped: list[Unmapped] = []
        self._definitions = definitions
        self._default_host = default_host
        self._open_client = open_client
        self._hosts: dict[str, str] = {}  # the namespace of each virtual host that was imported
        self._namespaces: set[str] = set()  # all that the broker has, also those that are not in the export

    async def run(self, admin: Client) -> None:
        found = self._definitions
        objects = [*found.exchanges, *found.queues, *found.bindings, *found.permissions]
        self._namespaces = {"", *(each["name"] for each in await admin.namespaces())}
        # All vhosts come first, because the key of a dotted name in "/" depends on them.
        for host in dict.fromkeys([*(each.name for each in found.vhosts), *map(self._host_of, objects)]):
            with self._attempt("vhost", None, host):
                self._count("vhost", await self._register(admin, host))
        for host, namespace in self._hosts.items():
            async with self._open_client(namespace) as client:
                await self._import_host(client, host)
        grants = {each["name"]: each["permissions"] for each in await admin.users()}
        for user in found.users:
            with self._attempt("user", None, user.name):
                for note in await import_user(admin, user, user.name in grants):
                    self._note("user", None, user.name, note)
                self._count("user", user.name in grants)
        for permission in found.permissions:
            with self._attempt("permission", self._host_of(permission), permission.user):
                await self._grant(admin, permission, grants.get(permission.user, []))
        for left_out in found.unsupported(self._default_host):
            self._note(*left_out)

    async def _register(self, admin: Client, host: str) -> bool:
        """Return whether the namespace already existed."""
        namespace = host.removeprefix("/")
        if namespace in self._hosts.values():
            raise NameInvalid(f"another vhost already maps to the namespace {namespace!r}; rename it in the file")
        existed = namespace in self._namespaces
        if not existed:
            try:
                await admin.create_namespace(namespace)
            except NameInvalid as error:
                raise NameInvalid(f"{error.message}; nothing in it was imported: rename it in the file") from None
        self._namespaces.add(namespace)
        self._hosts[host] = namespace
        return existed

    def _queue_name(self, host: str, name: str) -> str:
        """Escape a name in "/" that a native client would otherwise use for another namespace's queue."""
        return ESCAPE + name if not self._hosts[host] and collides(name, self._namespaces.__contains__) else name

    async def _import_host(self, client: Client, host: str) -> None:
        found = self._definitions
        known = {(each["name"], each["operator"]) for each in await client.policies()}
        for operator, policies in ((False, self._in(host, found.policies)), (True, self._operator_policies(host))):
            for policy in policies:
                with self._attempt("policy", host, policy.name):
                    definition = policy.supported()
                    if (policy.name, operator) not in known:
                        await client.set_policy(
                            policy.name,
                            policy.pattern,
                            definition,
                            apply_to=policy.apply_to,
                            priority=policy.priority,
                            operator=operator,
                        )
                    self._count("policy", (policy.name, operator) in known)
        exchanges = {each["name"] for each in await client.exchanges()}
        queues = {each.name for each in await client.list()}
        bindings: dict[str, set[bytes]] = {}
        for exchange in self._in(host, found.exchanges):
            if exchange.name not in PREDECLARED:
                with self._attempt("exchange", host, exchange.name):
                    await _declare_exchange(client, exchange)
                    self._count("exchange", exchange.name in exchanges)
        for queue in self._in(host, found.queues):
            with self._attempt("queue", host, queue.name):
                await self._declare_queue(client, host, queue)
                self._count("queue", self._queue_name(host, queue.name) in queues)
        for binding in self._in(host, found.bindings):
            if binding.source:  # the default exchange binds every queue by itself
                with self._attempt("binding", host, f"{binding.source} -> {binding.destination}"):
                    self._count("binding", await self._bind(client, host, binding, bindings))

    async def _bind(self, client: Client, host: str, binding: Binding, known: dict[str, set[bytes]]) -> bool:
        """Return whether the binding already existed. `known` caches each source's earlier bindings."""
        to, key = binding.destination_type, binding.routing_key
        name = binding.destination if to == "exchange" else self._queue_name(host, binding.destination)
        destination: Exchange | str = await client.exchange(name) if to == "exchange" else name
        source = await client.exchange(binding.source)
        if source.name not in known:
            known[source.name] = set(map(_fingerprint, await source.bindings()))
        await source.bind(destination, key, arguments=binding.arguments)
        wanted = {"destination": name, "to": to, "routing_key": key, "arguments": binding.arguments}
        return _fingerprint(wanted) in known[source.name]

    async def _declare_queue(self, client: Client, host: str, queue: Resource) -> None:
        arguments = {"x-queue-type": queue.type or "classic"} | queue.arguments
        flags = {"durable": queue.durable, "auto_delete": queue.auto_delete}
        declared = parse_declaration(queue.name, host, arguments, **flags)
        await (client.topic if declared.kind == "topic" else client.queue)(
            self._queue_name(host, queue.name), **declared.settings()
        )
        if ignored := [name for name in queue.arguments if name not in ARGUMENTS]:
            self._note("queue", host, queue.name, f"these arguments have no effect: {', '.join(ignored)}")

    async def _grant(self, admin: Client, permission: Permission, grants: list[Table]) -> None:
        host = self._host_of(permission)
        if host not in self._hosts:
            raise NotFound("its vhost was not imported")
        wanted = permission.patterns()
        read, write, configure = wanted["read"], wanted["write"], wanted["configure"]
        await admin.grant(
            permission.user, read=read, write=write, configure=configure, namespace=self._hosts[host]
        )
        held = next((each for each in grants if each["namespace"] == self._hosts[host]), {})
        self._count("permission", all({*wanted[right]} <= {*held.get(right, ())} for right in wanted))

    def _operator_policies(self, host: str) -> list[Policy]:
        policies = []
        for each in self._in(host, self._definitions.parameters):
            if each.component == "operator_policy":
                try:
                    policies.append(each.as_policy())
                except msgspec.ValidationError as error:
                    self._note("policy", host, each.name, f"it is invalid: {error}")
        return policies

    def _host_of(self, item: InHost) -> str:
        return item.vhost or self._default_host

    def _in(self, host: str, items: list[T]) -> list[T]:
        return [each for each in items if self._host_of(each) == host]

    def _count(self, kind: str, existed: bool) -> None:
        (self.existing if existed else self.created)[kind] += 1

    def _note(self, kind: str, host: str | None, name: str, reason: str) -> None:
        self.unmapped.append(Unmapped(kind, host, name, reason, False))

    @contextmanager
    def _attempt(self, kind: str, host: str | None, name: str) -> Iterator[None]:
        """List an object if the broker refuses it. Any other failure ends the import."""
        try:
            yield
        except PlaitError as error:
            if error.retriable or isinstance(error, Closed | AuthenticationFailed):
                raise
            self.unmapped.append(Unmapped(kind, host, name, error.message, True))
        except ValueError as error:  # the SDK cannot encode it
            self.unmapped.append(Unmapped(kind, host, name, str(error), True))


async def _declare_exchange(client: Client, exchange: Resource) -> None:
    await client.exchange(
        exchange.name,
        cast(ExchangeType, exchange.type or "direct"),  # the broker checks it
        durable=exchange.durable,
        auto_delete=exchange.auto_delete,
        internal=exchange.internal,
        arguments=exchange.arguments,
    )


def _fingerprint(binding: Table) -> bytes:
    fields = [binding[name] for name in ("destination", "to", "routing_key", "arguments")]
    return msgspec.json.encode(fields, order="sorted")
