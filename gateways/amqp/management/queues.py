"""The handlers of RabbitMQ's management API for queues. A topic appears as a stream.

A queue's *figures* are its message counts and rates. They come from the overview, which is cached.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import NamedTuple

import trio

from cluster.model.rules import NO_DELAYED_RETRY, Rules
from cluster.model.topic_settings import QueueSettings
from gateways.amqp import methods
from gateways.amqp.management import connections
from gateways.amqp.management.call import Call, Json, Status, not_found, stored
from gateways.amqp.management.listing import lazy_listing, selector
from gateways.amqp.management.rates import Counts, Figures
from gateways.amqp.queues import delete_queue, find_or_create, purge_queue
from node.broker import TopicView
from plait.wire.errors import PlaitError
from plait.wire.queue_arguments import given_arguments
from plait.wire.rabbitmq_definitions import Resource
from replication.runtime.pacing import paced

CURRENT_COUNTS_TIMEOUT_S = 1.0
"""How long the page of one queue waits for current counts, before it uses those of the overview."""


class Declared(Resource, kw_only=True):
    """The body that declares a queue or exchange. Unlike in an export, `durable` is off unless it is given."""

    durable: bool = False


class Queue(NamedTuple):
    vhost: str
    name: str
    key: str
    """The full name in the catalogue, which includes the namespace."""
    view: TopicView


async def find_all(call: Call, vhost: str | None) -> list[Queue]:
    """List the visible queues and topics, sorted by virtual host and name, from this node's catalogue."""
    # A `vhost` of None asks for all virtual hosts. Each has its own namespace, which prefixes its queues' keys.
    session = call.cluster if vhost is None else (await call.scope(vhost)).broker
    queues = []
    for kind in ("queue", "topic"):
        async for view in paced(call.env.clock, await session.topology.topics(kind)):
            key = session.names.qualify(view.name)
            if vhost is None:  # the cluster-wide session's names include the namespace
                namespace, name = session.names.owner(key)
            else:
                namespace, name = vhost, view.name
            queues.append(Queue(vhost or call.vhost_of(namespace), name, key, view))
    return sorted(queues, key=lambda queue: (queue.vhost, queue.name))


async def search(call: Call, vhost: str | None = None) -> object:
    queues = await find_all(call, vhost)
    omits_figures = call.flag("disable_stats") and not call.flag("enable_queue_totals")
    figures = None if omits_figures else await call.rates.figures()
    needs_consumers = figures is not None and any(_needs_consumers(queue.view) for queue in queues)
    consumers = await connections.consumers_by_queue(call, vhost) if needs_consumers else {}
    return await lazy_listing(
        call,
        queues,
        lambda queue: queue.name,
        lambda queue: _row(call, queue, figures, consumers.get(queue.key, [])),
    )


def _needs_consumers(view: TopicView) -> bool:
    """Return whether a row has fields that only the consumers' nodes know."""
    return view.kind == "topic" or getattr(view.settings, "single_active_consumer", False)


async def describe(call: Call, vhost: str, name: str) -> Json:
    scope = await call.scope(vhost)
    view = scope.broker.topology.listed(name)
    if view is None:
        await scope.broker.topology.refresh(name).wait()
        view = scope.broker.topology.listed(name)
    if view is None:
        raise not_found()
    queue = Queue(vhost, name, scope.broker.names.qualify(name), view)
    figures = await call.rates.figures()
    consumers = (await connections.consumers_by_queue(call, vhost)).get(queue.key, [])
    row = _row(call, queue, figures, consumers)
    # Replace the cached counts with current ones, if the user may ask the queue's leaders.
    if view.kind == "queue" and not row["exclusive"] and scope.broker.topology.rights(name):
        with suppress(PlaitError), trio.move_on_after(CURRENT_COUNTS_TIMEOUT_S):
            status = await scope.broker.declared.status(name, scope.client).wait()
            if status:
                waiting = _waiting(view.settings.rules, status.delayed, status.dead_letters)
                row |= _messages(status.deliverable, status.leased, waiting)
                row |= {"messages_delayed": status.delayed, "consumers": status.consumers, "state": "running"}
    row["consumer_details"] = [connections.consumer_row(call, *consumer) for consumer in consumers]
    return selector(call)(row)


async def put(call: Call, vhost: str, name: str) -> Status:
    scope = await call.scope(vhost)
    if scope.broker.topology.topic(name) is None:
        scope.broker.topology.check_settings("queue", name, {}, "create")  # check permissions before the body
    queue = call.body(Declared, name=name)
    arguments = ({"x-queue-type": queue.type} if queue.type else {}) | queue.arguments
    method = methods.QueueDeclare(
        queue.name,
        passive=False,
        durable=queue.durable,
        exclusive=False,
        auto_delete=queue.auto_delete,
        no_wait=False,
        arguments=arguments,
    )
    existing = await find_or_create(scope, queue.name, method)
    return stored(created=existing is None)


async def delete(call: Call, vhost: str, name: str) -> None:
    if await delete_queue(await call.scope(vhost), name, call.flag("if-unused"), call.flag("if-empty")) is None:
        raise not_found()


async def purge(call: Call, vhost: str, name: str) -> None:
    await purge_queue(await call.scope(vhost), name)


def declaration(queue: Queue) -> Json:
    """Describe a queue as it was declared, without policies.

    A queue that another protocol created has no x-queue-type, so its type is inferred.
    """
    settings = queue.view.declared or queue.view.settings
    arguments = given_arguments(settings.attributes)
    auto_delete = getattr(settings, "auto_delete", False)
    exclusive = bool(getattr(settings, "exclusive", None))
    if queue.view.kind == "topic":
        default_type = "stream"
    elif auto_delete or exclusive:
        default_type = "classic"
    else:
        default_type = "quorum"
    queue_type = arguments.setdefault("x-queue-type", default_type)
    # AMQP's `durable` flag is stored among the arguments.
    durable = arguments.pop("durable", not exclusive)
    return {
        "name": queue.name,
        "vhost": queue.vhost,
        "type": queue_type,
        "durable": durable,
        "auto_delete": auto_delete,
        "exclusive": exclusive,
        "arguments": arguments,
    }


def totals(queue_figures: Iterable[Figures | None]) -> tuple[Json, Json]:
    """Return the sums of the message counts, and of `message_stats`, over the available queues."""
    available = [queue for queue in queue_figures if queue is not None]
    ready = sum([_ready(queue) for queue in available])
    leased = sum([_leased(queue) for queue in available])
    counts = []
    rates = []
    known_rates = [queue.rates for queue in available if queue.rates]
    for field_index in range(len(Counts._fields)):
        counts.append(sum([queue.counts[field_index] for queue in available]))
        # A queue's tuple of rates can be short: after a change of leader it has only the first, that of publishes.
        rate = sum([queue_rates[field_index] for queue_rates in known_rates if field_index < len(queue_rates)])
        rates.append(round(rate, 1))
    return _messages(ready, leased), _message_stats(counts, rates)


def _row(
    call: Call, queue: Queue, figures: dict[str, Figures] | None, consumers: list[connections.Consumer]
) -> Json:
    applied = call.cluster.policies.of_queue(queue.key)
    row = declaration(queue) | {
        "policy": applied.policy,
        "operator_policy": applied.operator_policy,
        "effective_policy_definition": applied.definition,
    }
    settings = queue.view.settings
    if isinstance(settings, QueueSettings) and settings.max_deliveries:
        row["delivery_limit"] = settings.max_deliveries - 1  # RabbitMQ counts only the redeliveries
    elif row["type"] == "quorum":
        row["delivery_limit"] = "unlimited"
    own_figures = figures.get(queue.key) if figures else None
    if own_figures is None:
        is_down = figures is not None and queue.key in call.rates.unavailable
        if is_down:
            return row | {"state": "down"}
        return row
    waiting = _waiting(settings.rules, own_figures.row.delayed or 0, own_figures.row.dead_letters or 0)
    replicas = call.cluster.topology.replicas(queue.view, partition=0)
    node_names = call.node_names
    active_consumer_id = own_figures.traffic.active_consumer
    if active_consumer_id is not None:
        tags = (
            details["consumer_tag"]
            for _connection, _channel, details in consumers
            if active_consumer_id in details["ids"]
        )
        row["single_active_consumer_tag"] = next(tags, None)
    return row | {
        "state": "running",
        "node": node_names.get(own_figures.traffic.leader),
        "leader": node_names.get(own_figures.traffic.leader),
        "members": [node_names.get(node) for node in replicas],
        "online": [node_names.get(node) for node, is_up in replicas.items() if is_up],
        "consumers": len(consumers) if queue.view.kind == "topic" else own_figures.traffic.attached,
        "message_bytes": own_figures.row.size_bytes,
        "messages_delayed": own_figures.row.delayed,
        **_messages(_ready(own_figures), _leased(own_figures), waiting),
        "message_stats": _message_stats(own_figures.counts, own_figures.rates or ()),
    }


def _ready(figures: Figures) -> int:
    """Count the messages that are ready for delivery.

    Delayed messages are left out, as in RabbitMQ, where the exchange holds them.
    """
    row = figures.row
    records = row.records or 0
    if row.kind == "topic":
        return records
    return records - (row.leased or 0) - (row.delayed or 0)


def _leased(figures: Figures) -> int:
    return 0 if figures.row.kind == "topic" else figures.row.leased or 0


def _waiting(rules: Rules, delayed: int, dead_letters: int) -> int:
    """Count what RabbitMQ's queue would hold besides: delayed retries, and dead letters that it must not lose."""
    retries = 0 if rules.delayed_retry == NO_DELAYED_RETRY else delayed
    return retries + (dead_letters if rules.dead_letters_at_least_once else 0)


def _messages(ready: int, leased: int, waiting: int = 0) -> Json:
    return {"messages": ready + leased + waiting, "messages_ready": ready, "messages_unacknowledged": leased}


def _message_stats(counts: Iterable[int], rates: Iterable[float]) -> Json:
    details = {f"{name}_details": {"rate": rate} for name, rate in zip(Counts._fields, rates, strict=False)}
    return dict(zip(Counts._fields, counts, strict=True)) | details
