"""Direct reply-to: the pseudo-queue `amq.rabbitmq.reply-to`.

A channel that consumes from it gets an address, which replaces that name in the `reply_to` of its requests. A
message published to the address goes straight to the channel, on any node, and is never stored.
"""

from __future__ import annotations

from base64 import urlsafe_b64encode
from collections import deque
from hashlib import sha256

from gateways.amqp import methods
from gateways.amqp.channel import Channel, ChannelState
from gateways.amqp.consumers import Consumer
from gateways.amqp.errors import AmqpError, Code
from gateways.amqp.session import SessionState
from plait.wire.amqp.properties import decode_properties, encode_properties
from plait.wire.amqp.tables import long, read_long, short
from replication.runtime.promise import Promise

REPLY_QUEUE = "amq.rabbitmq.reply-to"
REPLY_QUEUE_BYTES = REPLY_QUEUE.encode()
ADDRESS_PREFIX = f"{REPLY_QUEUE}."
WAITING_BYTES_MAX = 32 * 1024 * 1024
"""Replies that wait for a slow connection, above which further ones are unroutable."""
REPLY_OVERHEAD_BYTES = 64


class _ReplyAddress(ChannelState):
    name = ""
    """The routing key that reaches the channel's reply consumer, or "" if it has none."""


class _WaitingReplies(SessionState):
    size_bytes = 0


class ReplyConsumer(Consumer):
    def __init__(self, channel: Channel, method: methods.BasicConsume) -> None:
        super().__init__(channel, method, REPLY_QUEUE)
        self._current = channel.state(_ReplyAddress)
        if self._current.name:
            raise AmqpError(Code.PRECONDITION_FAILED, "reply consumer already set")
        if not method.no_ack:
            raise AmqpError(Code.PRECONDITION_FAILED, "reply consumer cannot acknowledge")
        self._address = ""
        self._waiting: deque[bytes] = deque()
        self._total = channel.session.state(_WaitingReplies)

    async def start(self) -> None:
        self._address = self.channel.broker.replies.open(random_token(self.channel), self._receive)
        self._current.name = ADDRESS_PREFIX + self._address

    def poll(self) -> None:
        while self._waiting and self.room > 0:
            reply = self._pop()
            properties, body_at = read_long(reply, 0)
            self.write([(short(b"") + short(self._current.name.encode()), properties, reply[body_at:], 0)])

    def stop(self) -> None:
        self.channel.broker.replies.close(self._address)
        self._current.name = ""
        while self._waiting:
            self._pop()

    def _receive(self, reply: bytes) -> bool:
        if self._total.size_bytes > WAITING_BYTES_MAX:
            reason = f"more than {WAITING_BYTES_MAX} bytes of direct replies wait for one connection"
            self.channel.broker.limits_reached.reached("direct_reply_bytes", reason)
            return False
        self._total.size_bytes += len(reply) + REPLY_OVERHEAD_BYTES
        self._waiting.append(reply)
        self.poll()
        return True

    def _pop(self) -> bytes:
        reply = self._waiting.popleft()
        self._total.size_bytes -= len(reply) + REPLY_OVERHEAD_BYTES
        return reply


def with_reply_address(channel: Channel, properties: bytes) -> bytes:
    """Set `reply_to` in a request's encoded properties to the address of the channel's reply consumer."""
    name = channel.state(_ReplyAddress).name
    if not name:
        raise AmqpError(Code.PRECONDITION_FAILED, "fast reply consumer does not exist")
    return encode_properties(decode_properties(properties) | {"reply_to": name.encode()})


def send_reply(channel: Channel, routing_key: str, properties: bytes, body: bytes) -> Promise[int]:
    """Send a reply. Like a routed publish, resolves with the number of receivers."""
    return channel.broker.replies.send(routing_key.removeprefix(ADDRESS_PREFIX), long(properties) + body)


def random_token(channel: Channel) -> str:
    """Return 22 random characters for a name. The hash keeps one name from revealing the next."""
    return urlsafe_b64encode(sha256(channel.session.env.random.randbytes(32)).digest())[:22].decode()


def is_reply_queue(name: str) -> bool:
    return name == REPLY_QUEUE or name.startswith(ADDRESS_PREFIX)


async def reply_consumer_exists(channel: Channel, name: str) -> bool:
    address = name.removeprefix(ADDRESS_PREFIX)
    return name == REPLY_QUEUE or bool(await channel.broker.replies.send(address, b"").wait())
