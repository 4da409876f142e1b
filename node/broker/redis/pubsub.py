"""Pub/sub channels: a message goes to the clients that are subscribed at that moment, on every node.

Messages are not stored, so each is delivered at most once. A node knows only its own subscribers. It sends a query
to all connected nodes, and a publish to those that may have a subscriber (interest.py).

Each channel name hashes to a bit. A node's *interest bitmap* has the bits of the channels that it subscribes to.
A node that gets a message that it does not want responds with its bitmap, so that the sender can skip it later.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Sequence
from enum import IntEnum
from functools import partial
from typing import Any

from msgspec import msgpack

from node.broker.redis.glob import compile_glob
from node.broker.redis.interest import Interest, bit_of
from node.broker.service import BrokerContext, BrokerService
from plait.wire.errors import BadRequest, LimitReached, OutcomeUnknown, PlaitError, Unavailable, cause_of
from replication.peers.channels import ReceivedResponse, Response
from replication.runtime.peer_messages import Message, parse
from replication.runtime.promise import Promise, resolved

CHANNEL = "pubsub"
"""The name under which nodes send each other these requests; not a pub/sub channel."""
PEER_TIMEOUT_MS = 2_000
ORDERED_BYTES_MAX = 4_096
"""Messages up to this size reach other nodes in one chunk, and so in order."""
NAME_BYTES_MAX = 1_024
"""Maximum length of a channel name or pattern."""
PATTERNS_MAX = 10_000
"""Maximum distinct patterns per node and namespace. Every publish is matched against each of them."""
SWITCH_MASTER = b"+switch-master"
SENTINEL_FOUND = b"+sentinel"
SENTINEL_CHANNELS = frozenset(
    {SWITCH_MASTER, SENTINEL_FOUND, b"+replica-reconf-done", b"+slave-reconf-done", b"+slave", b"+reboot"}
    | {b"+sdown", b"-sdown", b"+odown", b"-odown"}
)
"""Sentinel's clients subscribe to these, and follow the addresses in them. So all may listen, and none publish."""
_OTHER_SENTINEL_EVENTS = b"""
    +config-update-from +convert-to-slave +elected-leader +failover-end +failover-end-for-timeout
    +failover-state-reconf-slaves +failover-state-select-slave +failover-state-send-slaveof-noone
    +failover-state-wait-promotion +fix-slave-config +monitor +new-epoch +promoted-slave +reset-master +role-change
    +script-child +selected-slave +sentinel-address-switch +sentinel-address-update +sentinel-invalid-addr +set
    +slave-reconf-inprog +slave-reconf-sent +slave-reconf-sent-be +tilt +try-failover +vote-for-leader
    -cmd-link-reconnection -failover-abort-no-good-slave -failover-abort-not-elected -failover-abort-slave-timeout
    -monitor -pubsub-link-reconnection -role-change -script-child -script-error -script-timeout
    -slave-reconf-sent-timeout -tilt
"""
_LETTUCE_SPELLINGS = b"failover-end failover-end-for-timeout fix-slave-config"
SENTINEL_EVENTS = SENTINEL_CHANNELS.union(_OTHER_SENTINEL_EVENTS.split(), _LETTUCE_SPELLINGS.split())
"""All may subscribe to these. As on any channel, a user's message reaches only those who may read it."""
SENTINEL_PATTERNS = SENTINEL_EVENTS | {b"*", b"switch-master", b"[-+]sdown", b"[-+]odown"}
"""Lettuce before 7.8 subscribes to `*`, and node-redis to the others."""


class SubscriptionKind(IntEnum):
    CHANNEL = 0
    PATTERN = 1
    """Matches channels, but not shard channels."""
    SHARD = 2
    """Redis's shard channels (SSUBSCRIBE), which are independent of ordinary channels of the same name."""


Deliver = Callable[[SubscriptionKind, bytes, bytes, bytes], bool]
"""Takes the subscription's kind and name, the channel and the message. Returns whether the client took it."""


class PublishToChannel(Message):
    """The payload is the message. The response is Deliveries."""

    TAG = "publish"
    namespace: str
    kind: int
    """A `SubscriptionKind` other than PATTERN."""
    channel: bytes


class Deliveries(Message):
    """A node that has no subscriber for the channel adds its interest bitmap as the payload."""

    IGNORES_EXTRA = True
    count: int


class CountSubscribers(Message):
    """The payload lists the names to count, or is None for all. The response's payload maps each to its count.

    Both are in MessagePack.
    """

    TAG = "count"
    namespace: str
    kind: int
    """A `SubscriptionKind`."""


class PubSub(BrokerService):
    """This node's subscribers, and delivery to those of all nodes (`Broker.pubsub`)."""

    def __init__(self, context: BrokerContext) -> None:
        super().__init__(context)
        self._subscribers: dict[tuple[str, SubscriptionKind], dict[bytes, dict[Deliver, None]]] = {}
        """By (namespace, kind), then by channel or pattern: the subscribers, as an ordered set."""
        self._patterns: dict[tuple[str, bytes], re.Pattern[bytes]] = {}
        self.interest = Interest(context.peers)
        context.peers.serve(CHANNEL, self._serve)

    def subscribe(self, namespace: str, kind: SubscriptionKind, name: bytes, deliver: Deliver) -> None:
        """Raises BadRequest if the name is too long, and LimitReached if there are too many patterns."""
        check_name(name)
        if kind is SubscriptionKind.PATTERN and (namespace, name) not in self._patterns:
            if len(self._subscribers.get((namespace, kind), ())) >= PATTERNS_MAX:
                raise LimitReached(
                    f"this node already has {PATTERNS_MAX} patterns; subscribe to channels by name",
                    reason="pubsub_patterns",
                )
            self._patterns[namespace, name] = compile_glob(name)
        by_name = self._subscribers.setdefault((namespace, kind), {})
        if name not in by_name:
            self.interest.add(_bit(namespace, kind, name))
        by_name.setdefault(name, {})[deliver] = None

    def unsubscribe(self, namespace: str, kind: SubscriptionKind, name: bytes, deliver: Deliver) -> None:
        """End a subscription that exists."""
        by_name = self._subscribers[namespace, kind]
        del by_name[name][deliver]
        if not by_name[name]:
            del by_name[name]
            self.interest.remove(_bit(namespace, kind, name))
            if kind is SubscriptionKind.PATTERN:
                del self._patterns[namespace, name]
        if not by_name:
            del self._subscribers[namespace, kind]

    def publish(self, namespace: str, kind: SubscriptionKind, channel: bytes, message: bytes) -> Promise[int]:
        """Send a message to the subscribers on all nodes, and resolve with the number of confirmed deliveries.

        A later message can overtake one above ORDERED_BYTES_MAX, unless the caller waits for the result first.
        """
        check_name(channel)
        # A node may want the message for this channel, or for a pattern. All patterns of a namespace share one
        # bit, which is `bit_of(namespace, None)`.
        nodes = self.interest.peers_for(bit_of(namespace, channel), bit_of(namespace, None))
        calls = self._call_peers(nodes, PublishToChannel(namespace, int(kind), channel), message)
        for node, call in zip(nodes, calls, strict=True):
            call.then(partial(self._on_published, node))
        local_deliveries = self._deliver(namespace, kind, channel, message)

        async def total() -> int:
            return local_deliveries + sum(
                int(Deliveries.from_head(head).count) for head, _ in await _responses(calls)
            )

        return self._spawn("pubsub publish", total()) if calls else resolved(local_deliveries)

    def count(
        self, namespace: str, kind: SubscriptionKind, names: Sequence[bytes] | None
    ) -> Promise[Counter[bytes]]:
        """Count the subscribers of `names`, or of all names, on all nodes. Names without any are left out."""
        calls = self._call_peers(
            self._peers.nodes_up(), CountSubscribers(namespace, int(kind)), msgpack.encode(names)
        )
        counts = Counter(self._count(namespace, kind, names))

        async def total() -> Counter[bytes]:
            for _, payload in await _responses(calls):
                counts.update(msgpack.decode(payload, type=dict[bytes, int]))
            return counts

        return self._spawn("pubsub count", total())

    def _call_peers(self, nodes: list[int], request: Message, payload: bytes) -> list[Promise[ReceivedResponse]]:
        return [self._peers.call(node, CHANNEL, request.to_head(), [payload], PEER_TIMEOUT_MS) for node in nodes]

    def _on_published(self, node: int, response: Promise[ReceivedResponse]) -> None:
        if response.error is not None:
            return
        _, bitmap = response.result()
        if bitmap:
            self.interest.remember(node, bytes(bitmap))

    def _serve(self, node: int, head: list[Any], payload: memoryview) -> Promise[Response]:
        match parse(head, PublishToChannel, CountSubscribers):
            case PublishToChannel(namespace, SubscriptionKind.CHANNEL | SubscriptionKind.SHARD as kind, channel):
                is_wanted = self.interest.has_any(bit_of(namespace, channel), bit_of(namespace, None))
                if not is_wanted:
                    return resolved(Deliveries(count=0).to_response(self.interest.bitmap_for(node)))
                count = self._deliver(namespace, SubscriptionKind(kind), channel, bytes(payload))
                return resolved(Deliveries(count).to_response())
            case CountSubscribers(namespace, kind) if kind in list(SubscriptionKind):
                counts = self._count(namespace, SubscriptionKind(kind), msgpack.decode(payload))
                return resolved(([], [msgpack.encode(counts)]))
        raise BadRequest(f"unknown request {head!r:.60} on channel {CHANNEL}; nothing was done")

    def _deliver(self, namespace: str, kind: SubscriptionKind, channel: bytes, message: bytes) -> int:
        # Collected first, because a delivery can close a slow client and so end its subscriptions.
        targets = [
            (kind, channel, deliver) for deliver in self._subscribers.get((namespace, kind), {}).get(channel, ())
        ]
        if kind is SubscriptionKind.CHANNEL:
            for pattern, subscribers in self._subscribers.get((namespace, SubscriptionKind.PATTERN), {}).items():
                if self._patterns[namespace, pattern].fullmatch(channel):
                    targets += [(SubscriptionKind.PATTERN, pattern, deliver) for deliver in subscribers]
        taken = 0
        for subscription_kind, name, deliver in targets:
            if deliver(subscription_kind, name, channel, message):
                taken += 1
        return taken

    def _count(self, namespace: str, kind: SubscriptionKind, names: Sequence[bytes] | None) -> dict[bytes, int]:
        by_name = self._subscribers.get((namespace, kind), {})
        wanted = by_name.keys() if names is None else names
        return {name: len(by_name[name]) for name in wanted if name in by_name}


def _bit(namespace: str, kind: SubscriptionKind, name: bytes) -> int:
    return bit_of(namespace, None if kind is SubscriptionKind.PATTERN else name)


def check_name(name: bytes) -> None:
    if len(name) > NAME_BYTES_MAX:
        raise BadRequest(
            f"a channel name or pattern of {len(name)} bytes is over the limit of {NAME_BYTES_MAX}; shorten it"
        )


async def _responses(calls: list[Promise[ReceivedResponse]]) -> list[ReceivedResponse]:
    """Wait for the nodes that respond. A failed node is skipped, so that it does not stop the others' clients."""
    responses = []
    for call in calls:
        try:
            responses.append(await call.wait())
        except (Unavailable, OutcomeUnknown):
            continue
        except PlaitError as error:
            # Other nodes have already delivered the message, so the error must not invite a retry.
            raise OutcomeUnknown(f"the request did not reach every node: {cause_of(error)}") from error
    return responses
