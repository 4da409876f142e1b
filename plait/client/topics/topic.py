"""`Topic`: a replayable log with subscriptions."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Literal, Unpack, overload

from plait.client.destination import Destination
from plait.client.queues.consumer import PREFETCH_RECORDS
from plait.client.queues.flow import PREFETCH_BYTES
from plait.client.runtime.durations import Duration, seconds
from plait.client.topics.group import HANDOVER_S, SESSION_S, GroupSubscription, PartitionsHook
from plait.client.topics.reader import Position, Reader
from plait.client.topics.shared_subscription import SharedConsumer, SharedOptions, SubscriptionAdmin
from plait.client.topics.subscription import AUTO_COMMIT_S, Subscription
from plait.wire.errors import SettingInvalid
from plait.wire.filters import Filter


class Topic(Destination, SubscriptionAdmin):
    """A replayable log in which every subscription receives every message. See `Client.topic`."""

    @overload
    def subscribe(
        self,
        name: str,
        *,
        shared: Literal[True],
        from_: Position = "beginning",
        prefetch: int = PREFETCH_RECORDS,
        prefetch_bytes: int = PREFETCH_BYTES,
        lease_s: Duration | None = None,
        auto_extend: bool = True,
        idle_timeout_s: Duration | None = None,
        **options: Unpack[SharedOptions],
    ) -> SharedConsumer: ...

    @overload
    def subscribe(
        self,
        name: str,
        *,
        shared: Literal[False] = False,
        from_: Position | dict[int, Position] = "beginning",
        partitions: Sequence[int] | None = None,
        auto_commit_s: Duration | None = AUTO_COMMIT_S,
        nearest: bool = False,
        group: bool = False,
        session_s: Duration = SESSION_S,
        handover_s: Duration = HANDOVER_S,
        on_assigned: PartitionsHook | None = None,
        on_revoked: PartitionsHook | None = None,
        filter: Filter | None = None,
    ) -> Subscription: ...

    def subscribe(self, name: str, *, shared: bool = False, **how: Any) -> Subscription | SharedConsumer:
        """Consume a named subscription from its stored position, or from `from_` if it is new.

        With `shared=True` this returns a `SharedConsumer`, which works like a queue consumer. It takes the
        prefetch and lease options of `Queue.consume`, and `SharedOptions`.

        Otherwise it returns a `Subscription`, which reads partitions in order and commits offsets:

        - `auto_commit_s`: seconds between automatic commits, or None to commit manually.
        - `partitions`: read only these partitions (manual assignment).
        - `filter`: receive only matching messages. The rest count as processed.
        - `nearest`: allow follower reads; see `Reader`.
        - `group`: divide the partitions among a consumer group; see `GroupSubscription`.
        - `session_s`: seconds without a heartbeat after which a group member is considered dead.
        - `handover_s`: seconds that a rebalance waits for the current message to be processed.
        - `on_assigned`, `on_revoked`: called with partitions after assignment and before revocation.

        Raises SettingInvalid if both `group` and `partitions` are given.
        """
        return self._shared(name, **how) if shared else self._stream(name, **how)

    def _stream(
        self,
        name: str,
        *,
        from_: Position | dict[int, Position] = "beginning",
        partitions: Sequence[int] | None = None,
        auto_commit_s: Duration | None = AUTO_COMMIT_S,
        nearest: bool = False,
        group: bool = False,
        session_s: Duration = SESSION_S,
        handover_s: Duration = HANDOVER_S,
        on_assigned: PartitionsHook | None = None,
        on_revoked: PartitionsHook | None = None,
        filter: Filter | None = None,
    ) -> Subscription:
        auto_commit_s = None if auto_commit_s is None else seconds(auto_commit_s)
        if group:
            if partitions is not None:
                raise SettingInvalid(
                    "A consumer group assigns partitions automatically. Omit either `partitions` or `group`."
                )
            return GroupSubscription(
                self._connection,
                self.name,
                name,
                from_,
                auto_commit_s,
                seconds(session_s),
                seconds(handover_s),
                on_assigned,
                on_revoked,
                nearest,
                filter,
            )
        chosen = None if partitions is None else list(partitions)
        return Subscription(self._connection, self.name, name, chosen, from_, auto_commit_s, nearest, filter)

    def read(
        self,
        *,
        partition: int | None = None,
        from_: Position | dict[int, Position] = "beginning",
        to_end: bool = False,
        nearest: bool = False,
        filter: Filter | None = None,
    ) -> Reader:
        """Replay one or all partitions without a subscription.

        `from_` is an offset, an aware datetime, "beginning" or "end", or a dict of these by partition. With
        `to_end`, iteration stops at the current end instead of waiting. See `Reader` for `nearest` and `filter`.
        """
        chosen = None if partition is None else [partition]
        return Reader(self._connection, self.name, chosen, from_, to_end, nearest, filter)
