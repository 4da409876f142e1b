"""Previews one deletion, for the console and `--dry-run`. Each needs the rights of the action itself.

What depends on the deleted item is found as for `plait apply`: by comparing the catalogue with a changed copy.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from msgspec.structs import replace

from cluster.model.commands import Command, DeleteTopic
from cluster.model.definition_commands import DeleteExchange, Unbind
from gateways.definitions.places import Note
from gateways.definitions.risks.clients import changed_exchanges
from gateways.definitions.risks.routes import lost_routes
from gateways.definitions.state import State
from node.broker import BindingInfo, Broker, BrokerSession
from node.broker.admin.losses import Loss
from plait.common.plural import plural
from plait.wire.errors import InUse, NotFound

LISTED_MAX = 20


class Removals:
    def __init__(self, broker: Broker, session: BrokerSession) -> None:
        self._broker = broker
        self._session = session

    async def of_destination(self, name: str) -> Loss:
        key = self._session.admin.delete_key(name)
        loss = await self._broker.losses.of_deletion(key)
        dependents = await self._dependents(lambda _: DeleteTopic(key, topic_id=0))
        return replace(loss, dependents=dependents)

    async def of_exchange(self, name: str) -> Loss:
        self._session.exchanges.require("configure", name)
        await self._session.exchanges.describe(name).wait()
        dependents = await self._dependents(lambda vhost: DeleteExchange(vhost, name, if_unused=False), name)
        summary = (
            "This deletes the exchange and its bindings, and publishing to it fails. Queues keep their messages."
        )
        return Loss(0, summary, dependents=dependents)

    async def of_binding(self, binding: BindingInfo) -> Loss:
        stored = self._session.exchanges.check_binding(binding)
        fields = stored.source, stored.to, stored.destination, stored.routing_key, stored.arguments
        dependents = await self._dependents(lambda vhost: Unbind(vhost, *fields))
        return Loss(
            0, "This removes the binding. Messages that match no other binding are dropped.", dependents=dependents
        )

    async def _dependents(self, command_in: Callable[[str], Command], named_exchange: str = "") -> list[str]:
        """Describe what a command in the session's virtual host would take from other items."""
        broker = self._broker
        try:
            before = State(await broker.definitions.copy(), broker.limits.max_record_bytes, broker.auth.clock)
        except InUse:  # a restore is incomplete
            return ["What depends on it is unknown during a restore."]
        command = command_in(before.tables.vhosts.name_of(self._session.names.name))
        notes = await broker.tasks.offload("definitions", lambda: _compare(before, command, named_exchange))
        visible = [note for note in notes if self._may_see(before, note)]
        sentences = [self._sentence(before, note) for note in visible[:LISTED_MAX]]
        if others := len(notes) - len(sentences):
            sentences.append(f"It has {plural(others, 'further effect')} on other queues or exchanges.")
        return sentences

    def _may_see(self, state: State, note: Note) -> bool:
        session = self._session
        place = note.place
        if session.topology.is_administrator:
            return True
        if place.kind == "exchanges":  # the note may name the destination of a binding
            return place.namespace == session.names.name and session.exchanges.may(place.name, "read", "view")
        owner = place.parent if place.kind == "subscriptions" else place
        return all(map(session.previews.may_list, (state.names.key_at(owner), *note.other_keys)))

    def _sentence(self, state: State, note: Note) -> str:
        names = self._session.names
        place = note.place
        if place.kind == "exchanges":
            elsewhere = f" of the namespace {place.namespace!r}" if place.namespace != names.name else ""
            subject = f"exchange {place.name!r}{elsewhere}"
        elif place.kind == "subscriptions":
            subject = f"subscription {place.name!r} of {names.unqualify(state.names.key_at(place.parent))!r}"
        else:
            subject = f"queue {names.unqualify(state.names.key_at(place))!r}"
        return f"The {subject} {names.text(note.message)}."


def _compare(before: State, command: Command, named_exchange: str) -> list[Note]:
    """Return the indirect effects first, because the user is less likely to expect them."""
    after = before.copy()
    with suppress(NotFound):
        after.apply(command)
    deleted = [note for note in changed_exchanges(before, after) if note.place.name != named_exchange]
    routes = sorted(lost_routes(before, after), key=lambda note: note.place.kind == "exchanges")
    return list(dict.fromkeys([*deleted, *routes]))
