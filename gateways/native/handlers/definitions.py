"""Handlers for imports, files of definitions and dry runs."""

from __future__ import annotations

import zlib
from collections.abc import Awaitable

from gateways.native.handlers.declaration import handles
from gateways.native.session import Session
from node.broker import BindingInfo, Grant, Policy
from node.broker.admin.losses import Loss
from node.broker.admin.previews import Preview
from plait.wire.errors import BadRequest
from plait.wire.native import responses
from plait.wire.native.declaration import Request
from plait.wire.native.frames import HEAD_BYTES_MAX, decode_plain
from plait.wire.native.parser import parse_request
from plait.wire.native.requests.core import Change, ChangeClusterSettings, Delete
from plait.wire.native.requests.definitions import (
    ApplyDefinitions,
    ExportDefinitions,
    ImportDefinitions,
    NoteDeclaration,
    PreviewRequest,
)
from plait.wire.native.requests.exchanges import DeleteExchange, Unbind
from plait.wire.native.requests.permissions import ChangeRights, DeleteNamespace, RevokePermissions
from plait.wire.native.requests.policies import DeletePolicy, SetPolicy
from plait.wire.native.requests.queue_admin import Purge
from plait.wire.native.requests.subscriptions import Unsubscribe
from replication.runtime.promise import spawn


@handles(ImportDefinitions)
def import_definitions(session: Session, request: ImportDefinitions, payload: memoryview) -> None:
    session.broker.cluster.check_may_import()
    session.reply(
        request.correlation, spawn(session.node.tasks, "import", _import(session, request, bytes(payload)))
    )


async def _import(session: Session, request: ImportDefinitions, compressed: bytes) -> object:
    from gateways.common.rabbitmq.importer import Importer  # imported here to keep startup fast
    from plait.wire.rabbitmq_definitions import FILE_BYTES_MAX, parse_definitions

    node = session.node
    admin = session.broker
    decompress = zlib.decompressobj().decompress
    vhost = admin.vhosts.of(admin.names.name).amqp_name
    try:
        # Decompress at most one byte over the limit, which is enough for the parser to refuse a larger file.
        definitions = await node.tasks.offload(
            "definitions", lambda: parse_definitions(decompress(compressed, FILE_BYTES_MAX + 1), vhost)
        )
    except (ValueError, zlib.error) as error:
        raise BadRequest(f"the file cannot be imported: {error}") from None
    importer = Importer(
        node,
        session.login.principal,
        admin,
        dry_run=request.dry_run,
        keep=request.keep_existing,
        creates_unlisted_vhosts=True,
    )
    return await importer.run(definitions)


@handles(ApplyDefinitions)
def apply_definitions(session: Session, request: ApplyDefinitions, payload: memoryview) -> None:
    session.broker.cluster.check_may_import()
    from gateways.definitions.apply import apply  # imported here to keep startup fast

    _reply(
        session,
        request,
        apply(session.node, session.broker, session.login, request, bytes(payload), lambda: session.closed),
    )


@handles(ExportDefinitions)
def export_definitions(session: Session, request: ExportDefinitions, _: memoryview) -> None:
    session.broker.cluster.check_may_import()  # an export needs the same permission as an import
    from gateways.definitions.apply import export  # imported here to keep startup fast

    _reply(session, request, export(session.node))


@handles(NoteDeclaration)
def note_declaration(session: Session, request: NoteDeclaration, _: memoryview) -> None:
    """Note which settings a client had declared before it reconnected, so that `plait apply` protects them."""
    session.broker.note_earlier_declaration(request.name, request.subscription, request.settings)
    session.write_buffer.append(responses.ok(request.correlation))


def _reply(session: Session, request: Request, work: Awaitable[bytes]) -> None:
    done = spawn(session.node.tasks, "definitions", work)
    session.reply_with(request.correlation, done, lambda data: responses.ok(request.correlation, payload=[data]))


@handles(PreviewRequest)
def preview(session: Session, request: PreviewRequest, payload: memoryview) -> None:
    """Report what another request would do. The payload is that request's encoded *head*: its kind and fields."""
    head = decode_plain(bytes(payload)) if len(payload) <= HEAD_BYTES_MAX else None
    tried = parse_request(head if isinstance(head, list) else [])
    session.reply(request.correlation, spawn(session.node.tasks, "preview", _preview(session, tried)))


async def _preview(session: Session, request: Request) -> Preview | Loss | dict[str, list[str]]:
    from gateways.definitions.removal import Removals  # imported here to keep startup fast

    broker = session.broker
    removals = Removals(session.node, broker)
    previews = broker.previews
    match request:
        case Change(name, settings):
            return await previews.of_settings(name, settings)
        case ChangeClusterSettings(values, reset):
            return await previews.of_cluster_settings(values, reset)
        case ChangeRights(user=user, namespace=namespace, group=group, remove=remove):
            # Only rules for consumer groups affect other users, so the other rights stay empty.
            grant = Grant(namespace, read=(), write=(), configure=(), group=group)
            return {"effects": broker.permissions.effects_on_others(user, grant, remove, everything=False)}
        case RevokePermissions(user=user, namespace=namespace, everything=everything):
            grant = Grant(namespace, read=(), write=(), configure=())
            return {
                "effects": broker.permissions.effects_on_others(user, grant, remove=True, everything=everything)
            }
        case Purge(name=name, leased=leased):
            return await previews.of_purge(name, leased)
        case Delete(name):
            return await removals.of_destination(name)
        case Unsubscribe(name, subscription, shared):
            return await previews.of_subscription(
                name, subscription, "shared" if shared else "stream", deletes=True
            )
        case DeleteExchange(name):
            return await removals.of_exchange(name)
        case Unbind(source, destination, to, routing_key, arguments):
            return await removals.of_binding(BindingInfo(source, destination, to, routing_key, arguments))
        case DeleteNamespace(name):
            return await previews.of_deleting(name)
        case SetPolicy(name, pattern, apply_to, priority, definition, operator):
            policy = Policy(name, pattern, apply_to, priority, definition, operator)
            return await previews.of_changes(await broker.policies.changes(policy))
        case DeletePolicy(name, operator):
            return await previews.of_changes(await broker.policies.changes(deleted=(name, operator)))
    raise BadRequest(f"a request of kind {request.KIND} has no dry run")
