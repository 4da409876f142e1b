"""Decides whether the mirror may take a queue's messages: its copy, and its dead letters' queues, must keep them.

The reasons are printed after the queue's name, so they call it "it".
"""

from __future__ import annotations

from collections.abc import Callable

from plait.tools.mirror import keeping
from plait.tools.mirror.amqp.brokers import Brokers
from plait.tools.mirror.amqp.messages import DELIVERY_COUNTS
from plait.tools.mirror.amqp.rabbitmq import IMPORT_ADVICE
from plait.tools.mirror.amqp.topology import Topology
from plait.tools.mirror.context import Context

DELIVERY_LIMIT_MIN = 3
"""A lower limit leaves no room for the mirror's own stops and reconnections."""


def reason_to_refuse(context: Context, brokers: Brokers, target: Topology, name: str) -> str:
    """Return how the settings of `target` would lose or strand a queue's messages, or ""."""
    source = brokers.source
    for each in source.chain(name):
        if each not in source.queues or each not in target.queues:
            continue  # a missing queue shows as a missing route
        found = keeping.differences(source.queues[each], target.queues[each])
        subject = "" if each == name else keeping.reached_subject(each)
        if found:
            return subject + keeping.refusal(found)
        missing = sorted(source.dead_letter_route(each).steps - target.dead_letter_route(each).steps)
        if missing and brokers.listed.vhost is not None:
            return f"{subject}the target lacks {missing[0]}, which its dead letters need. Create that there"
        in_rabbitmq = brokers.listed.queues.get(each)
        if not context.is_inbound and each != name and in_rabbitmq is not None and in_rabbitmq.is_unavailable:
            return f"its dead letters go to {each}, which RabbitMQ cannot serve; start that queue's nodes"
        route = source.dead_letter_route(each)
        if route.temporary_queues and not context.job.force:
            return (
                f"{subject}its dead letters go to the temporary queue {min(route.temporary_queues)}, which cannot "
                "be copied. Move that queue's client first, use --exclude, or accept their loss with --force"
            )
        if route.typed_headers and not context.is_inbound and not context.job.force:
            return (
                f"{subject}its dead letters are routed by the header {min(route.typed_headers)}, which RabbitMQ "
                "also compares by type. If its messages have the binding's type, pass --force"
            )
        extra = sorted(target.dead_letter_route(each).bindings - route.bindings)
        if route.queues and extra and brokers.listed.vhost is not None and not context.job.force:
            return (
                f"{subject}only the target has {extra[0]}, which can divert its dead letters. "
                "Remove that there, or accept it with --force"
            )
    if any(header.startswith("x-first-death") for header in source.dead_letter_route(name).matched_headers):
        return "its dead letters are routed by their first death, which a copy forgets; --exclude lets it drain"
    if not source.dead_letter_route(name).matched_headers.isdisjoint(DELIVERY_COUNTS):
        return "its dead letters are routed by a delivery count, which starts again; --exclude lets it drain"
    return ""


def unknown_route(context: Context, brokers: Brokers, name: str) -> str:
    """Return why a new copy of a delay queue cannot be created without the management API, or ""."""
    is_new = context.is_inbound and name not in context.local and name in brokers.source.queues
    if is_new and brokers.listed.vhost is None and keeping.is_delay_queue(brokers.source.queues[name]):
        return f"its expired messages would have no route in Plait; {IMPORT_ADVICE}"
    return ""


def unfit_original(context: Context, brokers: Brokers, name: str) -> str:
    """On the way back, return why RabbitMQ's queue or stream of this name cannot stand in for Plait's, or ""."""
    in_plait = brokers.source_queues.get(name)
    in_rabbitmq = brokers.listed.queues.get(name)
    if context.is_inbound or in_plait is None or in_rabbitmq is None:
        return ""
    if context.local[name].is_queue == (in_rabbitmq.type == "stream"):
        return "it is a stream on one broker, and a queue on the other; delete it in RabbitMQ"
    if in_plait.durable and not in_rabbitmq.durable:
        return "it is durable in Plait, but not in RabbitMQ; delete it there, or declare it as durable"
    return ""


def unknown_binding_order(context: Context, brokers: Brokers, name: str) -> str:
    """Return why the keys of a consistent-hash exchange could reach other queues in Plait, or ""."""
    if not context.is_inbound or context.job.force:
        return ""
    for exchange in brokers.source.vhost.exchanges:
        if exchange.type != "x-consistent-hash":
            continue
        destinations = brokers.source.destinations(exchange.name)
        if len(destinations) > 1 and name in destinations - brokers.target.destinations(exchange.name):
            return (
                f"RabbitMQ does not tell the order of the bindings of {exchange.name}, which decides where each "
                "key goes. Bind its queues in Plait in that order, or accept other routes with --force"
            )
    return ""


def low_delivery_limit(context: Context, brokers: Brokers, name: str) -> str:
    """Return why the source could drop the messages that the mirror holds when it stops, or ""."""
    queue = brokers.source_queues.get(name)
    limit = queue.setting("delivery-limit") if queue is not None and queue.type == "quorum" else None
    if not isinstance(limit, int) or not 0 <= limit < DELIVERY_LIMIT_MIN or context.job.force:
        return ""
    return (
        f"each stop of the mirror counts toward its delivery limit of {limit}, and could lose messages. "
        f"Raise it to {DELIVERY_LIMIT_MIN}, let the queue drain, or accept that with --force"
    )


def hidden_batches(context: Context, brokers: Brokers) -> str:
    """Return why RabbitMQ's streams may have messages that the mirror can neither read nor count, or ""."""
    protocols = brokers.listed.protocols
    has_only_others = protocols is not None and not any(each.startswith("stream") for each in protocols)
    if not context.is_inbound or context.job.force or has_only_others:
        return ""
    cause = "RabbitMQ serves the stream protocol"
    if protocols is None:
        cause = (
            "only the management API, with the tag monitoring, tells whether RabbitMQ serves the stream protocol"
        )
    advice = "If none was ever written, mirror the streams alone, with --force"
    return f"{cause}, whose compressed batches it hides from AMQP. {advice}"


def unknown_limits(context: Context, brokers: Brokers) -> str:
    """Return why RabbitMQ, as the target, may not keep any message, or ""."""
    if context.is_inbound or brokers.listed.vhost is not None or context.job.force:
        return ""
    return "RabbitMQ's policies cannot be read, and could drop messages; pass --management URL, or --force"


def no_room(brokers: Brokers, name: str) -> str:
    """Return why a queue's copy can never store a message, or "". Such a queue only hands messages on."""
    rules = brokers.target.queues.get(name)
    if rules is not None and 0 in (rules.max_messages, rules.max_bytes):
        return "its copy has a length limit of 0, so let the source's consumers drain it"
    return ""


def missing_consumer(
    context: Context,
    brokers: Brokers,
    name: str,
    has_source_consumers: Callable[[str], bool],
    has_target_consumers: Callable[[str], bool],
) -> str:
    """Return why a queue's messages are safer at the source until a consumer has moved, or ""."""
    for each in brokers.source.chain(name):
        rules = brokers.target.queues.get(each)
        if rules is None:
            continue
        # The mirror declares the copy before each batch. That does not renew one of RabbitMQ's quorum queues.
        is_quorum = not context.is_inbound and brokers.listed.queues[each].type == "quorum"
        is_renewed = each == name and not is_quorum
        # After --once, the copy has as much time as its source had.
        may_expire = keeping.may_expire_with_messages(rules, is_renewed) and not (context.job.once and is_renewed)
        if may_expire and not has_target_consumers(each):
            advice = "let it drain" if keeping.is_delay_queue(rules) else "start a consumer of it, or let it drain"
            return f"the copy of {each} would expire with its messages; {advice}"
        if keeping.depends_on_consumers(rules) and has_source_consumers(each) and not has_target_consumers(each):
            return f"only the source has consumers of {each}, and its copy has a TTL or a length limit"
    return ""
