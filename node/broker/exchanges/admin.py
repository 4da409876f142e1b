"""Exchange and binding administration (`Broker.exchanges`). A completed change is on every connected node.

The catalogue stores exchanges by virtual host, and each namespace has one.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from typing import Any

from msgspec import Struct

from cluster.exchanges.binding import Binding
from cluster.exchanges.table import LEVEL_7_SCALE, Exchange
from cluster.model.definition_commands import (
    Bind,
    ConfigureFanout,
    DeclareExchange,
    Definition,
    DeleteExchange,
    Unbind,
)
from cluster.model.field_tables import check_short_text, encode_arguments
from node.broker.auto_delete.exclusive_queues import ExclusiveQueues
from node.broker.service import BrokerContext, BrokerService, spawned
from node.metadata.visibility import CatalogueVisibility
from plait.wire.errors import InUse, NotFound
from replication.runtime.pacing import Pacer, paced
from replication.runtime.promise import Promise


class ExchangeInfo(Struct, frozen=True):
    name: str
    type: str = "direct"
    durable: bool = True
    auto_delete: bool = False
    internal: bool = False
    arguments: dict[str, Any] = {}


class ListedExchange(ExchangeInfo, frozen=True, kw_only=True):
    """`published` counts the messages that clients sent to it, and `routed` their copies for queues and topics.

    Both are null if a node did not report.
    """

    namespace: str
    published: int | None
    routed: int | None


class BindingInfo(Struct, frozen=True):
    source: str
    destination: str
    to: str = "queue"
    """The destination type: "queue" (which includes topics) or "exchange"."""
    routing_key: str = ""
    arguments: dict[str, Any] = {}


class ExchangeAdmin(BrokerService):
    def __init__(
        self, context: BrokerContext, visibility: CatalogueVisibility, exclusives: ExclusiveQueues
    ) -> None:
        super().__init__(context)
        self._exclusives = exclusives
        self._definitions = self._catalogue.definitions
        self._visibility = visibility

    def declare(self, namespace: str, exchange: ExchangeInfo) -> Promise[None]:
        """Create an exchange unless an equal one exists.

        Fails with NameInvalid, BadRequest, LimitReached or AlreadyExists.
        """
        check_short_text("exchange name", exchange.name)
        encode_arguments(exchange.arguments)  # raises for invalid ones

        def command(vhost: str) -> DeclareExchange | None:
            existing = self._definitions.exchanges.get(vhost, exchange.name)
            is_default_exchange = exchange.name == ""  # it exists, but the catalogue must refuse to declare it
            if not is_default_exchange and existing is not None and _exchange_info(existing) == exchange:
                return None
            return DeclareExchange(
                vhost,
                exchange.name,
                exchange.type,
                exchange.durable,
                exchange.auto_delete,
                exchange.internal,
                exchange.arguments,
            )

        is_lasting = not exchange.auto_delete
        return self._spawn(
            "declare exchange", self._change(namespace, command, exchange=exchange.name, is_lasting=is_lasting)
        )

    def delete(self, namespace: str, name: str, if_unused: bool) -> Promise[None]:
        """Delete an exchange, if it exists, and its bindings. Fails with NameInvalid or InUse."""
        check_short_text("exchange name", name)
        change = self._remove(namespace, lambda vhost: DeleteExchange(vhost, name, if_unused))
        return self._spawn("delete exchange", change)

    def bind(self, namespace: str, binding: BindingInfo, client: str) -> Promise[None]:
        """Add a binding unless it exists. Fails with NotFound, NameInvalid, BadRequest, LimitReached or InUse."""
        fields = _checked_fields(binding)

        def command(vhost: str) -> Bind | None:
            self._check_owner(binding, client)
            exists = self._definitions.exchanges.bindings.has(Binding(vhost, *fields))
            return None if exists else Bind(vhost, *fields)

        # Only a binding to a queue that certainly still exists may take the fast path of `_change`.
        is_lasting = binding.to == "queue" and self._metadata.is_known_to_exist(
            self._catalogue.topic(binding.destination)
        )
        return self._spawn(
            "bind", self._change(namespace, command, queue=binding.destination, is_lasting=is_lasting)
        )

    def is_bound(self, namespace: str, binding: BindingInfo) -> bool:
        vhost = self._definitions.vhosts.name_of(namespace)
        return self._definitions.exchanges.bindings.has(Binding(vhost, *_checked_fields(binding)))

    def unbind(self, namespace: str, binding: BindingInfo, client: str) -> Promise[None]:
        """Remove a binding if it exists. Fails with NameInvalid, BadRequest or InUse."""
        fields = _checked_fields(binding)

        def command(vhost: str) -> Unbind:
            self._check_owner(binding, client)
            return Unbind(vhost, *fields)

        return self._spawn("unbind", self._remove(namespace, command, queue=binding.destination))

    def configure_fanout(
        self, namespace: str, name: str, queue: str, create: bool, attributes: Mapping[str, str | None]
    ) -> Promise[None]:
        """Set SNS attributes on the binding between the fanout exchange `name` and `queue`.

        If `queue` is "", set them on the exchange itself. With `create`, create the binding or exchange with these
        attributes, and leave an existing one unchanged. Fails like `bind`.
        """
        check_short_text("exchange name", name)

        def command(vhost: str) -> ConfigureFanout | None:
            stored = self._definitions.exchanges.attributes
            stored.merged((vhost, name, queue), attributes, LEVEL_7_SCALE)  # raises if too large
            if queue:
                # No connection has the id "", so this refuses every exclusive queue.
                self._check_owner(BindingInfo(source=name, destination=queue), client="")
            return ConfigureFanout(vhost, name, queue, create, dict(attributes))

        return self._spawn("configure fanout", self._change(namespace, command))

    @spawned("describe exchange")
    async def describe(self, namespace: str, name: str, local: bool = False) -> ExchangeInfo:
        return _exchange_info(self._definitions.exchanges.find(await self._vhost(namespace, local), name))

    @spawned("list exchanges")
    async def names(self, namespace: str, local: bool = False) -> list[ExchangeInfo]:
        """List the exchanges, sorted by name."""
        vhost = await self._vhost(namespace, local)
        pacer = Pacer(self._clock)
        await pacer.admit(len(self._definitions.exchanges))  # with many exchanges, let other tasks run first
        return [_exchange_info(exchange) async for exchange in pacer.each(self._definitions.exchanges.all(vhost))]

    @spawned("list bindings")
    async def bindings(self, namespace: str, source: str, local: bool = False) -> list[BindingInfo]:
        """List the bindings of an exchange in creation order. Fails with NotFound."""
        vhost = await self._vhost(namespace, local)
        self._definitions.exchanges.find(vhost, source)  # raises NotFound
        bindings = self.find_bindings(namespace, source, to="", destination=None)
        return [binding async for binding in paced(self._clock, bindings)]

    def find_bindings(
        self, namespace: str, source: str | None, to: str, destination: str | None
    ) -> Iterator[BindingInfo]:
        """Yield bindings from this node's catalogue. None stands for any source or destination.

        `to` says whether `destination` is a "queue" or an "exchange". It is ignored if `destination` is None.
        """
        vhost = self._definitions.vhosts.name_of(namespace)
        bindings = self._definitions.exchanges.bindings
        if destination is None:
            candidates = bindings.all(vhost) if source is None else bindings.from_exchange(vhost, source)
        elif to == "queue":
            candidates = bindings.to_queue(destination)
        else:
            candidates = bindings.to_exchange(vhost, destination)
        for binding in candidates:
            if binding.vhost == vhost and source in (None, binding.source):
                yield BindingInfo(
                    binding.source, binding.destination, binding.to, binding.routing_key, dict(binding.arguments)
                )

    def _check_owner(self, binding: BindingInfo, client: str) -> None:
        topic = self._catalogue.topic(binding.destination) if binding.to == "queue" else None
        owner = getattr(topic.settings, "exclusive", None) if topic else None
        if owner is not None and owner != self._exclusives.owner_id(client):
            raise InUse(f"{binding.destination} is an exclusive queue, which only its own connection can bind")

    async def _vhost(self, namespace: str, local: bool = False) -> str:
        """Return a namespace's virtual host. Unless `local`, update the catalogue first, which needs a quorum."""
        if not local:
            await self._metadata.read_barrier()
        return self._definitions.vhosts.name_of(namespace)

    async def _change(
        self,
        namespace: str,
        command_for: Callable[[str], Definition | None],
        queue: str = "",
        exchange: str = "",
        is_lasting: bool = False,
    ) -> None:
        """Commit the command that `command_for` builds for the virtual host, and wait until all nodes have it.

        `command_for` returns None if nothing would change, so that redeclaring writes no log entry. Redeclaring
        still waits if the first declaration is so recent that some nodes may lack it.

        For a binding, pass its destination as `queue`. For an exchange's declaration, pass its name as `exchange`.
        `is_lasting` says that the declared item cannot be deleted automatically.
        """
        name = queue or exchange
        # Fast path: only a client can delete a lasting item. So if this node has every change that was confirmed
        # to a client, it need not ask the leader whether the item still exists.
        if is_lasting and self._metadata.has_confirmed_changes():
            vhost = await self._vhost(namespace, local=True)
            already_exists = command_for(vhost) is None
            if already_exists:
                await self._visibility.wait_if_recent(name)
                return

        await self._metadata.create_deferred(queue)  # a temporary queue may not be in the catalogue yet
        command = command_for(await self._vhost(namespace))
        if command is None:
            await self._visibility.wait_if_recent(name)
            return
        await self._metadata.submit_nowait(command).wait()

    async def _remove(
        self, namespace: str, command_for: Callable[[str], DeleteExchange | Unbind], queue: str = ""
    ) -> None:
        with suppress(NotFound):
            await self._change(namespace, command_for, queue)


def _exchange_info(exchange: Exchange) -> ExchangeInfo:
    return ExchangeInfo(
        exchange.name,
        exchange.type,
        exchange.durable,
        exchange.auto_delete,
        exchange.internal,
        dict(exchange.arguments),
    )


def _checked_fields(binding: BindingInfo) -> tuple[str, str, str, str, dict[str, Any]]:
    """Return a binding's fields in the order of the commands. Checking them here keeps junk out of the log."""
    check_short_text("exchange name", binding.source)
    check_short_text("routing key", binding.routing_key)
    encode_arguments(binding.arguments)
    return binding.source, binding.to, binding.destination, binding.routing_key, binding.arguments
