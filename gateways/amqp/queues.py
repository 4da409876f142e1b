"""queue.declare, delete and purge."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial

from cluster.model.features import LEVEL_7
from cluster.model.rules import queue_rules
from gateways.amqp import methods
from gateways.amqp.channel import Channel, Handlers
from gateways.amqp.errors import AmqpError, Code
from gateways.amqp.exclusive_queues import Deferred, ExclusiveOwner
from gateways.amqp.reply_to import is_reply_queue, random_token, reply_consumer_exists
from gateways.amqp.scope import Scope
from node.broker import QueueStatus
from plait.wire.errors import AlreadyExists, InUse, NotFound, SettingInvalid, Unavailable
from plait.wire.queue_arguments import Declaration, declared_arguments, parse_declaration

COUNT_MAX = 2**32 - 1
DECLARE_ATTEMPTS = 5
"""How often a declaration is tried while other clients create and delete a queue of the same name."""


async def find_queue(scope: Scope, name: str, *, touch: bool = False, exact: bool = True) -> QueueStatus | None:
    """Look up a queue with its current counts. Raises 405 if it is another connection's exclusive queue."""
    try:
        return await scope.call(lambda: scope.broker.declared.status(name, scope.client, touch, exact))
    except InUse:
        raise locked(scope, name) from None


def locked(scope: Scope, name: str) -> AmqpError:
    return AmqpError(
        Code.RESOURCE_LOCKED,
        f"cannot obtain exclusive access to locked {scope.describe('queue', name)}. It could be originally "
        "declared on another connection or the exclusive property value does not match that of the original "
        "declaration.",
    )


def _declare(channel: Channel, method: methods.QueueDeclare) -> Awaitable[None] | None:
    if method.exclusive and not (method.queue or method.passive or method.arguments):
        name, owner = (
            channel.broker.declared.temporary_name(random_token(channel)),
            channel.session.state(ExclusiveOwner),
        )
        create = partial(find_or_create, channel, name, method, owner.register)
        if owner.defer(name, Deferred(create, method.auto_delete)):
            _confirm_declaration(channel, method, name, 0, 0)
            return None
    return _declare_in_catalogue(channel, method)


async def _declare_in_catalogue(channel: Channel, method: methods.QueueDeclare) -> None:
    if is_reply_queue(method.queue):
        name, counts = method.queue, (0, 1)
        if not await reply_consumer_exists(channel, name):
            raise channel.not_found("queue", name)
    elif method.passive:
        name = channel.queue_name(method.queue)
        found = await find_queue(channel, name, touch=True, exact=False)
        if found is None:
            raise channel.not_found("queue", name)
        counts = found.ready, found.consumers
    else:
        name = channel.queue_name(method.queue) if method.queue else f"amq.gen-{random_token(channel)}"
        owner = channel.session.state(ExclusiveOwner).register if method.exclusive else None
        found = await find_or_create(channel, name, method, owner)
        counts = (0, 0) if found is None else (found.ready, found.consumers)
        if not (method.exclusive or method.auto_delete or channel.session.closing):
            channel.broker.note_declared_queue(name)
    _confirm_declaration(channel, method, name, *counts)


def _confirm_declaration(
    channel: Channel, method: methods.QueueDeclare, name: str, ready: int, consumers: int
) -> None:
    channel.last_queue = name
    if not method.no_wait:
        channel.send(methods.QueueDeclareOk(name, min(ready, COUNT_MAX), consumers))


async def find_or_create(
    scope: Scope, name: str, method: methods.QueueDeclare, owner: Callable[[], str] | None = None
) -> QueueStatus | None:
    """Return the existing queue, or None after creating it. `owner` returns the owner of an exclusive queue."""
    parse = partial(
        parse_declaration,
        name,
        scope.virtual_host,
        method.arguments,
        durable=method.durable,
        auto_delete=method.auto_delete,
        exclusive=method.exclusive,
    )
    default_type = scope.broker.hosts.of(scope.broker.names.name).default_queue_type if method.queue else "classic"
    declaration = parse(default_type=default_type)
    for _ in range(DECLARE_ATTEMPTS):
        found = await find_queue(scope, name, touch=True, exact=False) if method.queue else None
        if found is not None:
            if method.exclusive != bool(found.settings.get("exclusive")):
                raise locked(scope, name)
            if default_type != "classic" and declared_arguments(found.declared).get("x-queue-type") == "classic":
                declaration = parse()  # a new default must not lock out the clients of older queues
            declaration.check_equivalent(found.kind, found.declared)
            return found
        if method.queue.startswith("amq."):
            raise AmqpError(Code.ACCESS_REFUSED, f"queue name '{name}' contains reserved prefix 'amq.*'")
        if await _create(scope, name, declaration, owner):
            return None
    raise Unavailable(f"other clients keep creating and deleting {scope.describe('queue', name)}; try again")


async def _create(scope: Scope, name: str, declaration: Declaration, owner: Callable[[], str] | None) -> bool:
    """Return False if another client has just created the queue differently, or deleted it."""
    settings = declaration.settings(scope.broker.names.ambiguous_owner(name))
    if scope.broker.topology.features < LEVEL_7 and queue_rules(settings["attributes"]).dead_letters_rejected:
        raise SettingInvalid(f"invalid arg 'x-overflow' for {declaration.label}: upgrade every node to use it")
    if owner is not None:
        settings |= {"exclusive": owner(), "replicas": 1}
    is_local = isinstance(scope, Channel)  # a client of the management API is not the queue's user
    try:
        await scope.call(lambda: scope.broker.admin.create(declaration.kind, name, settings, is_local=is_local))
    except (AlreadyExists, NotFound):
        return False
    return True


async def _delete(channel: Channel, method: methods.QueueDelete) -> None:
    name, owner, found = channel.queue_name(method.queue), channel.session.state(ExclusiveOwner), None
    if owner.unused(name):
        owner.forget(name)
    else:
        found = await delete_queue(channel, name, method.if_unused, method.if_empty)
    if not method.no_wait:
        channel.send(methods.QueueDeleteOk(min(found.ready, COUNT_MAX) if found else 0))


async def delete_queue(scope: Scope, name: str, if_unused: bool, if_empty: bool) -> QueueStatus | None:
    """Return the queue as it was, or None if there was none."""
    found = await find_queue(scope, name)
    if found is not None:
        if if_unused and found.consumers:
            raise AmqpError(Code.PRECONDITION_FAILED, f"{scope.describe('queue', name)} in use")
        has_messages = if_empty and found.ready
        if has_messages or not await scope.call(lambda: scope.broker.declared.delete(name, found.id, if_empty)):
            raise AmqpError(Code.PRECONDITION_FAILED, f"{scope.describe('queue', name)} not empty")
    return found


async def _purge(channel: Channel, method: methods.QueuePurge) -> None:
    purged = await purge_queue(channel, channel.queue_name(method.queue))
    if not method.no_wait:
        channel.send(methods.QueuePurgeOk(min(purged, COUNT_MAX)))


async def purge_queue(scope: Scope, name: str) -> int:
    found = await find_queue(scope, name, exact=False)
    if found is None:
        raise scope.not_found("queue", name)
    if found.kind == "topic":
        raise AmqpError(
            Code.NOT_IMPLEMENTED, f"queue.purge not supported by stream queues {scope.describe('queue', name)}"
        )
    return await scope.call(lambda: scope.broker.queues.purge(name, False, None, found.id))


HANDLERS: Handlers = {methods.QueueDeclare: _declare, methods.QueueDelete: _delete, methods.QueuePurge: _purge}
