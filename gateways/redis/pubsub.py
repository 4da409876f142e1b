"""Pub/sub: PUBLISH, SUBSCRIBE, UNSUBSCRIBE, their pattern and shard forms, and PUBSUB."""

from __future__ import annotations

from functools import partial

from gateways.redis.errors import RedisError, text
from gateways.redis.parts import run_alone
from gateways.redis.replies import Push, Reply, Several
from gateways.redis.session import Request, Session
from gateways.redis.table import Command, Handlers, Sharing
from node.broker import SubscriptionKind
from node.broker.redis.batch import Destination
from node.broker.redis.pubsub import ORDERED_BYTES_MAX, SWITCH_MASTER

CHANNEL, PATTERN, SHARD = SubscriptionKind

UNSENT_BYTES_MAX = 32 << 20
"""Unsent output at which a subscriber is disconnected, as in Redis. No larger message can be delivered."""
_PREFIXES = {CHANNEL: b"", PATTERN: b"p", SHARD: b"s"}


class Subscriber:
    """The subscriptions of one connection."""

    def __init__(self, session: Session) -> None:
        self._session = session

    def subscribe(self, kind: SubscriptionKind, names: list[bytes]) -> Reply:
        counts = self._session.broker.pubsub.subscribe(kind, names, self.deliver)
        self._session.subscribed = True
        on_sentinel_client = self._session.context.on_sentinel_client
        if on_sentinel_client is not None and SWITCH_MASTER in names:
            on_sentinel_client()
        events = Several(
            self._event(kind, b"subscribe", name, count) for name, count in zip(names, counts, strict=True)
        )
        # If the subscription is not in effect everywhere yet, the reply waits for this promise.
        subscribed = self._session.broker.pubsub.when_subscribed()
        return events if subscribed is None else subscribed.map(lambda _: events)

    def unsubscribe(self, kind: SubscriptionKind, names: list[bytes]) -> Reply:
        """Without names, end all subscriptions of the kind."""
        pubsub = self._session.broker.pubsub
        events = Several()
        own = pubsub.subscriptions[kind]
        for name in names or list(own):
            pubsub.unsubscribe(kind, name)
            events.append(self._event(kind, b"unsubscribe", name, len(own)))
        self._session.subscribed = any(pubsub.subscriptions.values())
        # As in Redis, a client that had nothing to unsubscribe from gets one event, with a null name.
        return events or self._event(kind, b"unsubscribe", None, 0)

    def close(self) -> None:
        self._session.broker.pubsub.unsubscribe_all()
        self._session.subscribed = False

    def _event(self, kind: SubscriptionKind, verb: bytes, name: bytes | None, count: int) -> Push:
        """Build the confirmation of a subscribe or unsubscribe.

        `count` is the number of subscriptions of this kind. Redis reports channels and patterns together, so the
        other kind's are added. It counts shard channels separately.
        """
        if kind is not SHARD:
            count += len(self._session.broker.pubsub.subscriptions[PATTERN if kind is CHANNEL else CHANNEL])
        return Push([_PREFIXES[kind] + verb, name, count])

    def deliver(self, kind: SubscriptionKind, name: bytes, channel: bytes, message: bytes) -> bool:
        """Push a message to the client. Return False if its connection is closing."""
        session = self._session
        # `deferred` has the messages that wait for the reply to a running command.
        if session.write_buffer.size_bytes + len(session.deferred) + len(message) > UNSENT_BYTES_MAX:
            reason = f"the subscriber is more than {UNSENT_BYTES_MAX} bytes behind"
            session.node.access.limits_reached.reached("pubsub_unsent_bytes", reason)
            session.disconnect(reason)
        pattern = [name] if kind is PATTERN else []  # a `pmessage` also names the pattern that matched
        session.push(Push([_PREFIXES[kind] + b"message", *pattern, channel, message]))
        return not session.closing


def subscribe(kind: SubscriptionKind, request: Request) -> Reply:
    if request.session.closing:  # EXEC continues after a disconnect, and nothing would end the subscription
        return None
    # `state` returns the connection's Subscriber, which it creates on first use.
    return request.session.state(Subscriber).subscribe(kind, request.args[1:])


def unsubscribe(kind: SubscriptionKind, request: Request) -> Reply:
    return request.session.state(Subscriber).unsubscribe(kind, request.args[1:])


def publish(kind: SubscriptionKind, request: Request) -> Reply:
    _, channel, message = request.args
    if len(message) > UNSENT_BYTES_MAX:
        raise RedisError(
            f"a message of {len(message)} bytes is over the limit of {UNSENT_BYTES_MAX}; publish it in parts"
        )
    batch = request.broker.stream_calls.batch
    if batch is None:
        return request.broker.pubsub.publish(kind, channel, message)
    request.broker.pubsub.check_publish(channel)
    # Only messages up to ORDERED_BYTES_MAX keep their order when several are in flight.
    if len(message) > ORDERED_BYTES_MAX:
        return _publish_alone(kind, request)
    return batch.add_action(Destination.CHANNELS, partial(run_alone, request))


async def _publish_alone(kind: SubscriptionKind, request: Request) -> Reply:
    _, channel, message = request.args
    return await request.broker.pubsub.publish(kind, channel, message).wait()


def channels(kind: SubscriptionKind, request: Request) -> Reply:
    _, subcommand, *patterns = request.args
    if len(patterns) > 1:
        raise RedisError(
            f"unknown subcommand or wrong number of arguments for '{text(subcommand)}'. Try PUBSUB HELP."
        )
    return request.broker.pubsub.channels(kind, patterns[0] if patterns else b"*")


async def count_subscribers(kind: SubscriptionKind, request: Request) -> Reply:
    names = request.args[2:]
    counts = await request.broker.pubsub.count(kind, names).wait()
    return [item for name in names for item in (name, counts[name])]


async def count_patterns(request: Request) -> Reply:
    return len(await request.broker.pubsub.count(PATTERN, None).wait())


# The numbers are Redis arities, which count the command's name. -2 means at least two.
HANDLERS: Handlers = {
    "SUBSCRIBE": Command(partial(subscribe, CHANNEL), -2),
    "PSUBSCRIBE": Command(partial(subscribe, PATTERN), -2),
    "SSUBSCRIBE": Command(partial(subscribe, SHARD), -2),
    "UNSUBSCRIBE": Command(partial(unsubscribe, CHANNEL), -1),
    "PUNSUBSCRIBE": Command(partial(unsubscribe, PATTERN), -1),
    "SUNSUBSCRIBE": Command(partial(unsubscribe, SHARD), -1),
    "PUBLISH": Command(partial(publish, CHANNEL), 3, Sharing.ALWAYS),
    "SPUBLISH": Command(partial(publish, SHARD), 3, Sharing.ALWAYS),
    "PUBSUB CHANNELS": Command(partial(channels, CHANNEL), -2),
    "PUBSUB SHARDCHANNELS": Command(partial(channels, SHARD), -2),
    "PUBSUB NUMSUB": Command(partial(count_subscribers, CHANNEL), -2),
    "PUBSUB SHARDNUMSUB": Command(partial(count_subscribers, SHARD), -2),
    "PUBSUB NUMPAT": Command(count_patterns, 2),
}
