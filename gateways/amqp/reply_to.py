"""Direct reply-to: the pseudo-queue `amq.rabbitmq.reply-to`.

A channel that consumes from it gets an address, which replaces that name in the `reply_to` of its requests. A
message published to the address goes straight to the channel, on any node, and is never stored.
"""

from __future__ import annotations

from gateways.amqp.channel import Channel

REPLY_QUEUE = "amq.rabbitmq.reply-to"
ADDRESS_PREFIX = f"{REPLY_QUEUE}."


def is_reply_queue(name: str) -> bool:
    return name == REPLY_QUEUE or name.startswith(ADDRESS_PREFIX)


async def reply_consumer_exists(channel: Channel, name: str) -> bool:
    return name == REPLY_QUEUE or await channel.broker.replies.send(name.removeprefix(ADDRESS_PREFIX), b"").wait()
