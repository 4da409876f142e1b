"""Permission checks for pub/sub. A channel needs the same rights as a topic of that name.

The session's `Guard` checks the rights. `guard.names` is the session's namespace, and `guard.names.name` its name.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from node.broker.access.guard import Guard
from node.broker.access.meter import Meter, MeteredService
from node.broker.facade import Broker
from node.broker.redis.glob import compile_glob
from node.broker.redis.pubsub import (
    SENTINEL_CHANNELS,
    SENTINEL_EVENTS,
    SENTINEL_PATTERNS,
    Deliver,
    SubscriptionKind,
    check_name,
)
from plait.wire.errors import BadRequest, LimitReached
from replication.runtime.promise import Promise

SUBSCRIPTIONS_MAX = 1_000_000
"""Maximum subscriptions of each kind that one client may have."""


class SessionPubSub(MeteredService):
    def __init__(self, broker: Broker, guard: Guard, meter: Meter) -> None:
        super().__init__(broker, guard, meter)
        self._client: Deliver | None = None
        self.subscriptions: dict[SubscriptionKind, dict[bytes, None]] = {kind: {} for kind in SubscriptionKind}
        """The client's subscriptions, oldest first. Read-only."""

    def subscribe(self, kind: SubscriptionKind, names: Sequence[bytes], deliver: Deliver) -> list[int]:
        """Subscribe to all names, or to none if one is refused.

        For each name, return how many subscriptions of this kind the client has once that name is added.

        `deliver` gets the messages of all the session's subscriptions, from the channels that the user may read.
        """
        for name in names:
            check_name(name)
            if name in (SENTINEL_PATTERNS if kind is SubscriptionKind.PATTERN else SENTINEL_EVENTS):
                self._guard.require_login()
            elif kind is SubscriptionKind.PATTERN:
                # For a pattern, it is enough that the user may read something in the namespace. This call raises
                # otherwise. `_deliver` later checks the channel of each message.
                self._guard.shared_key("read", "pattern", _text(name))
            else:
                self._guard.require("read", self._key(name))
        own = self.subscriptions[kind]
        added = {name for name in names if name not in own}
        if len(own) + len(added) > SUBSCRIPTIONS_MAX:
            raise LimitReached(
                f"a connection may have {SUBSCRIPTIONS_MAX} subscriptions; use a pattern or unsubscribe",
                reason="pubsub_subscriptions",
            )
        self._client = deliver
        counts = []
        try:
            for name in names:
                self._broker.pubsub.subscribe(self._guard.names.name, kind, name, self._deliver)
                own[name] = None
                counts.append(len(own))
        except LimitReached:
            for name in added:
                self.unsubscribe(kind, name)
            raise
        return counts

    def when_subscribed(self) -> Promise[None] | None:
        """Return a promise that resolves once every node knows the subscriptions, or None if they already do."""
        return self._broker.pubsub.interest.when_known()

    def unsubscribe(self, kind: SubscriptionKind, name: bytes) -> None:
        if name in self.subscriptions[kind]:
            del self.subscriptions[kind][name]
            self._broker.pubsub.unsubscribe(self._guard.names.name, kind, name, self._deliver)

    def unsubscribe_all(self) -> None:
        for kind, names in self.subscriptions.items():
            for name in list(names):
                self.unsubscribe(kind, name)

    def check_publish(self, channel: bytes) -> None:
        check_name(channel)
        if channel in SENTINEL_CHANNELS:
            raise BadRequest(f"the channel {_text(channel)} is reserved for Sentinel's events; use another name")
        self._guard.require("write", self._key(channel))

    def publish(self, kind: SubscriptionKind, channel: bytes, message: bytes) -> Promise[int]:
        self.check_publish(channel)
        if self._meter.is_active:
            self._meter.count_message("", len(channel) + len(message))  # "" is the session's namespace
        return self._broker.pubsub.publish(self._guard.names.name, kind, channel, message)

    def channels(self, kind: SubscriptionKind, pattern: bytes) -> Promise[list[bytes]]:
        """List the channels with subscribers that match a pattern and on which the user has a right."""
        check_name(pattern)
        matches = compile_glob(pattern).fullmatch
        return self.count(kind, None).map(lambda counts: sorted(filter(matches, counts)))

    def count(self, kind: SubscriptionKind, names: Sequence[bytes] | None) -> Promise[Counter[bytes]]:
        """Count subscribers by name, leaving out the names on which the user has no right."""
        self._guard.require_login()

        def visible(counts: Counter[bytes]) -> Counter[bytes]:
            allowed = [name for name in counts if self._guard.may(self._key(name), "any")]
            return Counter({name: counts[name] for name in allowed})

        return self._broker.pubsub.count(self._guard.names.name, kind, names).map(visible)

    def _deliver(self, kind: SubscriptionKind, name: bytes, channel: bytes, message: bytes) -> bool:
        """Check each message, because a pattern can match any channel and a permission can be revoked."""
        if self._client is None or not (self._guard.unrestricted or self._guard.may(self._key(channel), "read")):
            return False
        return self._client(kind, name, channel, message)

    def _key(self, channel: bytes) -> str:
        """Return the channel's name with the namespace's prefix."""
        # `qualify` leaves an empty name empty, but an empty channel name needs the prefix too.
        return self._guard.names.qualify(_text(channel)) or self._guard.names.prefix


def _text(name: bytes) -> str:
    return name.decode(errors="backslashreplace")
