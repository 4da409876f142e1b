"""queue.declare, delete and purge.

The management API shares the functions that take a `Scope`: a channel or an API request, in its virtual host.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

from gateways.amqp import methods
from gateways.amqp.channel import Channel, Handlers
from gateways.amqp.errors import AmqpError, Code
from gateways.amqp.exclusive_queues import Deferred, ExclusiveOwner
from gateways.amqp.reply_to import is_reply_queue, random_token, reply_consumer_exists
from gateways.amqp.scope import Scope
from node.broker import QueueStatus
from plait.wire.errors import AlreadyExists, InUse, NotFound, PlaitError, Unavailable
from plait.wire.queue_arguments import Declaration, declared_arguments, parse_declaration

COUNT_MAX = 2**32 - 1
DECLARE_ATTEMPTS = 5
"""How often a declaration is tried while other clients create and delete a queue of the same name."""


async def find_queue(scope: Scope, name: str, *, touch: bool = False, exact: bool = True) -> QueueStatus | None:
    """Look up a queue with its current counts. Raises 405 if it is another connection's exclusive queue.

    `touch` restarts the queue's x-expires period. Without `exact`, the counts leave out unavailable partitions.
    """
    try:
        return await scope.call(lambda: scope.broker.declared.status(name, scope.client, touch, exact))
    except InUse:
        raise locked(scope, name) from None


async def wait_for_dead_letters(scope: Scope, name: str) -> None:
    """Let the dead letters that are on their way to a queue arrive, as they would have in RabbitMQ."""
    with suppress(PlaitError):  # the caller's own request reports an invalid name
        incoming = scope.broker.declared.incoming_dead_letters(name)
        if incoming is not None:
            await incoming.wait()


def locked(scope: Scope, name: str) -> AmqpError:
    return AmqpError(
        Code.RESOURCE_LOCKED,
        f"cannot obtain exclusive access to locked {scope.describe('queue', name)}. It could be originally "
        "declared on another connection or the exclusive property value does not match that of the original "
        "declaration.",
    )


def _declare(channel: Channel, method: methods.QueueDeclare) -> Awaitable[None] | None:
    """Declare a queue.

    An exclusive, server-named queue without arguments is confirmed at once and created later where possible
    (exclusive_queues.py).
    """
    is_plain_server_named = not (method.queue or method.passive or method.arguments)
    if method.exclusive and is_plain_server_named:
        name = channel.broker.declared.temporary_name(random_token(channel))
        owner = channel.session.state(ExclusiveOwner)
        create = partial(find_or_create, channel, name, method, owner.register)
        if owner.defer(name, Deferred(create, method.auto_delete)):
            _confirm_declaration(channel, method, name, ready=0, consumers=0)
            return None
    return _declare_in_catalogue(channel, method)


async def _declare_in_catalogue(channel: Channel, method: methods.QueueDeclare) -> None:
    if is_reply_queue(method.queue):  # the pseudo-queue of direct reply-to
        name = method.queue
        ready = 0
        consumers = 1
        if not await reply_consumer_exists(channel, name):
            raise channel.not_found("queue", name)
    elif method.passive:
        name = channel.queue_name(method.queue)
        await wait_for_dead_letters(channel, name)
        queue = await find_queue(channel, name, touch=True, exact=False)
        if queue is not None and queue.is_partial and not queue.deliverable:
            # Clients stop workers and delete queues when they see 0, so wait for the other partitions, or fail.
            queue = await find_queue(channel, name)
        if queue is None:
            raise channel.not_found("queue", name)
        ready = queue.deliverable
        consumers = queue.consumers
    else:
        name = channel.queue_name(method.queue) if method.queue else f"amq.gen-{random_token(channel)}"
        owner = channel.session.state(ExclusiveOwner).register if method.exclusive else None
        queue = await find_or_create(channel, name, method, owner)
        ready = 0 if queue is None else queue.deliverable
        if queue is not None and queue.is_partial:
            # This declaration must succeed for applications to start, but it may not claim an empty queue.
            ready = max(ready, 1)
        consumers = 0 if queue is None else queue.consumers
        if not (method.exclusive or method.auto_delete or channel.session.closing):
            channel.broker.note_declared_queue(name)  # so that `plait apply` warns before deleting it
    _confirm_declaration(channel, method, name, ready, consumers)


def _confirm_declaration(
    channel: Channel, method: methods.QueueDeclare, name: str, ready: int, consumers: int
) -> None:
    channel.last_queue = name
    if not method.no_wait:
        channel.send(methods.QueueDeclareOk(name, min(ready, COUNT_MAX), consumers))


async def find_or_create(
    scope: Scope, name: str, method: methods.QueueDeclare, owner: Callable[[], str] | None = None
) -> QueueStatus | None:
    """Return the existing queue, or None after creating it.

    `owner` is given for an exclusive queue. It is called just before the creation, and returns the owner's id.
    """
    parse = partial(
        parse_declaration,
        name,
        scope.virtual_host,
        method.arguments,
        durable=method.durable,
        auto_delete=method.auto_delete,
        exclusive=method.exclusive,
    )
    default_type = "classic"
    if method.queue:  # the virtual host's default does not apply to a server-named queue
        default_type = scope.broker.vhosts.of(scope.broker.names.name).default_queue_type
    declaration = parse(default_type=default_type)
    for _ in range(DECLARE_ATTEMPTS):
        existing = await find_queue(scope, name, touch=True, exact=False) if method.queue else None
        if existing is not None:
            if method.exclusive != bool(existing.settings.get("exclusive")):
                raise locked(scope, name)
            if (
                default_type != "classic"
                and declared_arguments(existing.declared).get("x-queue-type") == "classic"
            ):
                # This classic queue may predate the virtual host's default type. Parse the declaration again
                # without that default, so that a client which names no type can still redeclare the queue.
                declaration = parse()
            declaration.check_equivalent(existing.kind, existing.declared)
            return existing
        if method.queue.startswith("amq."):
            raise AmqpError(Code.ACCESS_REFUSED, f"queue name '{name}' contains reserved prefix 'amq.*'")
        if await _create(scope, name, declaration, owner):  # False after a race with another client
            return None
    raise Unavailable(f"other clients keep creating and deleting {scope.describe('queue', name)}; try again")


async def _create(scope: Scope, name: str, declaration: Declaration, owner: Callable[[], str] | None) -> bool:
    """Create a queue. Return False if another client has just created it differently, or deleted it."""
    # A full name such as "shop.orders" may not tell which namespace the queue is in. `ambiguous_owner` then
    # returns the namespace, for the settings to record.
    settings = declaration.settings(scope.broker.names.ambiguous_owner(name))
    if owner is not None:
        settings |= {"exclusive": owner(), "replicas": 1}
    # Prefer this node for the queue if an AMQP client declares it. A management API client will not use the queue.
    is_local = isinstance(scope, Channel)
    try:
        await scope.call(lambda: scope.broker.admin.create(declaration.kind, name, settings, is_local=is_local))
    except (AlreadyExists, NotFound):
        return False
    return True


async def _delete(channel: Channel, method: methods.QueueDelete) -> None:
    name = channel.queue_name(method.queue)
    owner = channel.session.state(ExclusiveOwner)
    queue = None
    if owner.unused(name):  # its creation was deferred, so the broker has nothing to delete
        owner.forget(name)
    else:
        queue = await delete_queue(channel, name, method.if_unused, method.if_empty)
    if not method.no_wait:
        channel.send(methods.QueueDeleteOk(min(queue.ready, COUNT_MAX) if queue else 0))


async def delete_queue(scope: Scope, name: str, if_unused: bool, if_empty: bool) -> QueueStatus | None:
    """Delete a queue if it meets the conditions. Raises AmqpError.

    Return the queue as it was, or None if there was none.
    """
    queue = await find_queue(scope, name)
    if queue is not None:
        if if_unused and queue.consumers:
            raise AmqpError(Code.PRECONDITION_FAILED, f"{scope.describe('queue', name)} in use")
        # The broker checks `if_empty` again, and returns False if the queue is not empty by then.
        must_keep = if_empty and queue.ready
        if must_keep or not await scope.call(lambda: scope.broker.declared.delete(name, queue.id, if_empty)):
            raise AmqpError(Code.PRECONDITION_FAILED, f"{scope.describe('queue', name)} not empty")
    return queue


async def _purge(channel: Channel, method: methods.QueuePurge) -> None:
    purged = await purge_queue(channel, channel.queue_name(method.queue))
    if not method.no_wait:
        channel.send(methods.QueuePurgeOk(min(purged, COUNT_MAX)))


async def purge_queue(scope: Scope, name: str) -> int:
    queue = await find_queue(scope, name, exact=False)
    if queue is None:
        raise scope.not_found("queue", name)
    if queue.kind == "topic":
        raise AmqpError(
            Code.NOT_IMPLEMENTED, f"queue.purge not supported by stream queues {scope.describe('queue', name)}"
        )
    return await scope.call(lambda: scope.broker.queues.purge(name, leased=False, before=None, topic_id=queue.id))


HANDLERS: Handlers = {methods.QueueDeclare: _declare, methods.QueueDelete: _delete, methods.QueuePurge: _purge}
