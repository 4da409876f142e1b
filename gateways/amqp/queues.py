"""queue.declare, delete and purge."""

from __future__ import annotations

from cluster.model.features import LEVEL_7
from gateways.amqp import methods
from gateways.amqp.channel import Channel, Handlers
from gateways.amqp.errors import AmqpError, Code
from gateways.amqp.reply_to import is_reply_queue, random_token, reply_consumer_exists
from gateways.amqp.session import SessionState
from node.broker import QueueStatus
from plait.wire.errors import AlreadyExists, InUse, NotFound, SettingInvalid, Unavailable
from plait.wire.queue_arguments import Declaration, parse_declaration, rejects_to_dead_letters
from replication.runtime.promise import Promise

COUNT_MAX = 2**32 - 1
DECLARE_ATTEMPTS = 5
"""How often a declaration is tried while other clients create and delete a queue of the same name."""


class _ExclusiveOwner(SessionState):
    """Deletes the connection's exclusive queues when it closes."""

    def close(self) -> Promise[None]:
        return self.session.broker.declared.release(self.session.client)


async def find_queue(channel: Channel, name: str, *, touch: bool = False) -> QueueStatus | None:
    """Look up a queue with its current counts. Raises 405 if it is another connection's exclusive queue."""
    try:
        return await channel.broker.declared.status(name, channel.session.client, touch).wait()
    except InUse:
        raise locked(channel, name) from None


def locked(channel: Channel, name: str) -> AmqpError:
    return AmqpError(
        Code.RESOURCE_LOCKED,
        f"cannot obtain exclusive access to locked {channel.describe('queue', name)}. It could be originally "
        "declared on another connection or the exclusive property value does not match that of the original "
        "declaration.",
    )


async def _declare(channel: Channel, method: methods.QueueDeclare) -> None:
    if is_reply_queue(method.queue):
        name, counts = method.queue, (0, 1)
        if not await reply_consumer_exists(channel, name):
            raise channel.not_found("queue", name)
    elif method.passive:
        name = channel.queue_name(method.queue)
        found = await find_queue(channel, name, touch=True)
        if found is None:
            raise channel.not_found("queue", name)
        counts = found.ready, found.consumers
    else:
        name = channel.queue_name(method.queue) if method.queue else f"amq.gen-{random_token(channel)}"
        counts = await _find_or_create(channel, name, method)
    channel.last_queue = name
    if not method.no_wait:
        channel.send(methods.QueueDeclareOk(name, min(counts[0], COUNT_MAX), counts[1]))


async def _find_or_create(channel: Channel, name: str, method: methods.QueueDeclare) -> tuple[int, int]:
    """Return the queue's ready messages and consumers."""
    declaration = parse_declaration(
        name,
        channel.session.virtual_host,
        method.arguments,
        durable=method.durable,
        auto_delete=method.auto_delete,
        exclusive=method.exclusive,
    )
    for _ in range(DECLARE_ATTEMPTS):
        found = await find_queue(channel, name, touch=True) if method.queue else None
        if found is not None:
            if method.exclusive != bool(found.settings.get("exclusive")):
                raise locked(channel, name)
            declaration.check_equivalent(found.kind, found.declared)
            return found.ready, found.consumers
        if method.queue.startswith("amq."):
            raise AmqpError(Code.ACCESS_REFUSED, f"queue name '{name}' contains reserved prefix 'amq.*'")
        if await _create(channel, name, declaration, method.exclusive):
            return 0, 0
    raise Unavailable(f"other clients keep creating and deleting {channel.describe('queue', name)}; try again")


async def _create(channel: Channel, name: str, declaration: Declaration, exclusive: bool) -> bool:
    """Return False if another client has just created the queue differently, or deleted it."""
    settings = declaration.settings()
    if rejects_to_dead_letters(settings["attributes"]) and channel.broker.topology.features < LEVEL_7:
        raise SettingInvalid(f"invalid arg 'x-overflow' for {declaration.label}: upgrade every node to use it")
    if exclusive:
        channel.session.state(_ExclusiveOwner)
        settings |= {"exclusive": channel.broker.declared.register_owner(channel.session.client), "replicas": 1}
    try:
        await channel.broker.admin.create(declaration.kind, name, settings).wait()
    except (AlreadyExists, NotFound):
        return False
    return True


async def _delete(channel: Channel, method: methods.QueueDelete) -> None:
    name = channel.queue_name(method.queue)
    found = await find_queue(channel, name)
    if found is not None:
        if method.if_unused and found.consumers:
            raise AmqpError(Code.PRECONDITION_FAILED, f"{channel.describe('queue', name)} in use")
        has_messages = method.if_empty and found.ready
        if has_messages or not await channel.broker.declared.delete(name, found.id, method.if_empty).wait():
            raise AmqpError(Code.PRECONDITION_FAILED, f"{channel.describe('queue', name)} not empty")
    if not method.no_wait:
        channel.send(methods.QueueDeleteOk(min(found.ready, COUNT_MAX) if found else 0))


async def _purge(channel: Channel, method: methods.QueuePurge) -> None:
    name = channel.queue_name(method.queue)
    found = await find_queue(channel, name)
    if found is None:
        raise channel.not_found("queue", name)
    if found.kind == "topic":
        raise AmqpError(
            Code.NOT_IMPLEMENTED, f"queue.purge not supported by stream queues {channel.describe('queue', name)}"
        )
    purged = await channel.broker.queues.purge(name, False, None, found.id).wait()
    if not method.no_wait:
        channel.send(methods.QueuePurgeOk(min(purged, COUNT_MAX)))


HANDLERS: Handlers = {methods.QueueDeclare: _declare, methods.QueueDelete: _delete, methods.QueuePurge: _purge}
