"""Describes a connection, its channels and its consumers, with the field names of RabbitMQ's management API."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, cast

from gateways.amqp.channel import Channel
from gateways.amqp.confirms import PublishTracker
from gateways.amqp.consume_queue import QueueConsumer
from gateways.amqp.consumers import Consumer, Consumers
from gateways.amqp.session import Session
from plait.wire.amqp.tables import decode_table
from plait.wire.mapping.amqp import plain_value


def describe_session(session: Session, address: tuple[str, int]) -> dict[str, Any]:
    host, port = address
    channels = [cast(Channel, channel) for channel in session.channels()]
    properties = json_value(decode_table(session.client_info.encoded_properties))
    name = properties.get("connection_name")
    return {
        "host": host,
        "port": port,
        "user": session.client_info.user,
        "state": _state(session),
        "auth_mechanism": session.client_info.mechanism,
        "channel_max": session.channel_max,
        "frame_max": session.frame_max,
        "timeout": round(session.heartbeat_timeout_s / 2),  # the session allows twice the negotiated timeout
        "client_properties": properties,
        **({"user_provided_name": name} if isinstance(name, str) else {}),
        "channels": [_channel(channel) for channel in channels if not channel.closed],
    }


def _state(session: Session) -> str:
    if session.closing:
        return "closing"
    return "blocked" if session.blocked_notices.is_blocked else "running"


def json_value(value: Any) -> Any:
    """Convert a field value for JSON. Bytes that are not UTF-8 appear as escapes."""
    if isinstance(value, dict):
        return {name: json_value(item) for name, item in value.items()}
    if isinstance(value, list):
        return [json_value(item) for item in value]
    return value.decode(errors="backslashreplace") if isinstance(value, bytes) else plain_value(value)


def _channel(channel: Channel) -> dict[str, Any]:
    consumers = channel.existing_state(Consumers)
    tracker = channel.existing_state(PublishTracker)
    registered: Iterable[Consumer] = consumers.by_tag.values() if consumers else ()
    return {
        "number": channel.number,
        "transactional": channel.transactional,
        "confirm": tracker is not None and tracker.confirming,
        "messages_unconfirmed": tracker.unconfirmed if tracker else 0,
        "messages_unacknowledged": len(consumers.unacked.by_tag) if consumers else 0,
        "prefetch_count": consumers.prefetch if consumers else 0,
        "global_prefetch_count": consumers.shared_prefetch if consumers else 0,
        "consumers": [_consumer(consumer) for consumer in registered if consumer.active],
    }


def _consumer(consumer: Consumer) -> dict[str, Any]:
    return {
        "queue": consumer.queue,
        # The management API matches a consumer to its queue's statistics by "key" and "ids", and removes both.
        "key": consumer.channel.broker.names.qualify(consumer.queue),
        "ids": consumer.ids if isinstance(consumer, QueueConsumer) else [],
        "consumer_tag": consumer.tag,
        "ack_required": not consumer.no_ack,
        "exclusive": consumer.method.exclusive,
        "prefetch_count": consumer.prefetch,
        # `refresh_timeout` returns the current timeout, which a policy may have changed.
        "consumer_timeout": consumer.consumers.unacked.refresh_timeout(consumer),
        "arguments": json_value(consumer.method.arguments),
    }
