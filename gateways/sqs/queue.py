"""A Plait queue as SQS sees it: lookup by name, and atomic updates.

An SQS attribute that has no Plait setting is stored as text in the queue's `attributes`, under "sqs.NAME". Clients
of any protocol can write those, so a value that makes no sense reads as the default.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any

from cluster.model.topic_settings import LEASE_MS_MIN, QueueSettings
from gateways.sqs.errors import AwsError
from node.broker import BrokerSession, TopicView
from plait.wire.errors import InUse
from plait.wire.tenants import SQS_FIFO_SUFFIX

ATTRIBUTE_PREFIX = "sqs."
FIFO_SUFFIX = SQS_FIFO_SUFFIX
MODIFIED = "LastModifiedTimestamp"
MESSAGE_BYTES_MAX = 1_048_576
WAIT_S_MAX = 20
CHANGE_MARGIN_MS = 60_000
"""Allows for a change that reaches a node late, and for clocks that differ."""
UPDATE_ATTEMPTS_MAX = 20
"""How often an update is recomputed because another request changed the queue first."""
_TIMESTAMP_DIGITS_MAX = 19
_NUMBER_DIGITS_MAX = 9


@dataclass(frozen=True)
class SqsQueue:
    name: str
    id: int
    partitions: int
    settings: QueueSettings
    created_ms: int
    topic: str = ""
    """Set if the name stands for a topic or one of its subscriptions (topics.py)."""
    subscription: str = ""
    subscription_id: int = 0
    policy_lease_ms: int = 0
    """The lease (visibility timeout) in effect if a policy applies, or else 0. `settings` ignore policies."""

    @cached_property
    def fifo(self) -> bool:
        return self.name.endswith(FIFO_SUFFIX) and not self.topic

    @cached_property
    def source(self) -> tuple[str, str]:
        """The name and the subscription to receive from."""
        return self.topic or self.name, self.subscription

    def receipt_scope(self, cluster_id: str) -> str:
        """Return the text that ties a receipt handle to this cluster and subscription.

        The subscription is needed because different subscriptions of a topic issue the same lease ids.
        """
        return f"{cluster_id} {self.subscription_id}" if self.subscription else cluster_id

    @cached_property
    def visibility_ms(self) -> int:
        """The default visibility timeout. Plait has no lease of 0 ms, so 0 is stored as LEASE_MS_MIN."""
        lease_ms = self.policy_lease_ms or self.settings.lease_ms
        return lease_ms if lease_ms > LEASE_MS_MIN else 0

    @cached_property
    def wait_s(self) -> int:
        return self._number("ReceiveMessageWaitTimeSeconds", default=0, highest=WAIT_S_MAX)

    @cached_property
    def max_message_bytes(self) -> int:
        return self._number("MaximumMessageSize", default=MESSAGE_BYTES_MAX, highest=MESSAGE_BYTES_MAX)

    @cached_property
    def content_based_deduplication(self) -> bool:
        return self.attribute("ContentBasedDeduplication") == "true"

    @cached_property
    def deduplicates_by_group(self) -> bool:
        return self.attribute("DeduplicationScope") == "messageGroup"

    def changed_in_dedup_window(self, now_ms: int) -> bool:
        """Return whether the queue may remember deduplication ids from before its attributes last changed."""
        text = self.attribute(MODIFIED) or ""  # in Unix seconds
        if not (text.isdecimal() and len(text) <= _TIMESTAMP_DIGITS_MAX):
            return False
        return now_ms < int(text) * 1_000 + self.settings.dedup_window_ms + CHANGE_MARGIN_MS

    def attribute(self, name: str) -> str | None:
        attributes = self.settings.attributes
        value = attributes.get(ATTRIBUTE_PREFIX + name) if attributes else None
        return value if isinstance(value, str) else None

    def with_attributes(self, changes: Mapping[str, str | None]) -> dict[str, Any]:
        """Return the settings that store `changes` and keep all other attributes. None removes one."""
        merged: dict[str, Any] = dict(self.settings.attributes or {})
        for name, text in changes.items():
            merged[ATTRIBUTE_PREFIX + name] = text
        return {"attributes": {key: value for key, value in merged.items() if value is not None}}

    def _number(self, name: str, default: int, highest: int) -> int:
        text = self.attribute(name)
        if text and text.isdecimal() and len(text) <= _NUMBER_DIGITS_MAX:
            return min(int(text), highest)
        return default


def lookup(session: BrokerSession, name: str) -> SqsQueue | None:
    """Find a queue in this node's catalogue, which may be stale. Raises PermissionDenied."""
    view = session.topology.topic(name, "use")  # the right "use" follows from any permission on the queue
    return _queue(session, view) if view is not None and view.kind == "queue" else None


def is_known(session: BrokerSession, name: str) -> bool:
    """Return whether this node is sure that the queue exists, without first updating its copy of the catalogue."""
    return session.topology.is_known_to_exist(session.topology.listed(name))


async def find_queue(
    session: BrokerSession,
    name: str,
    current: bool = False,
    lookup: Callable[[BrokerSession, str], SqsQueue | None] = lookup,
) -> SqsQueue:
    """Find a queue, and update the catalogue first if it is unknown or `current` is set. Raises AwsError."""
    queue = None if current else lookup(session, name)
    if queue is None:
        await session.topology.refresh(name).wait()
        queue = lookup(session, name)
    if queue is None:
        raise no_such_queue()
    return queue


def no_such_queue() -> AwsError:
    return AwsError("QueueDoesNotExist", "The specified queue does not exist.")


async def list_queues(session: BrokerSession, containing: str = "") -> list[SqsQueue]:
    """List the queues in this node's catalogue by name, except those that belong to one connection."""
    views = await session.topology.topics("queue", containing=containing)
    queues = [_queue(session, view) async for view in session.topology.pacer().each(views)]
    return sorted((queue for queue in queues if not queue.settings.exclusive), key=lambda queue: queue.name)


async def update_queue(session: BrokerSession, name: str, change: Callable[[SqsQueue], dict[str, Any]]) -> None:
    """Apply the settings that `change` computes from the current queue, without losing a concurrent update."""
    for _ in range(UPDATE_ATTEMPTS_MAX):
        queue = await find_queue(session, name, current=True)
        expected = (queue.id, dict(queue.settings.attributes or {}))
        with suppress(InUse):  # the queue is no longer as expected
            await session.admin.change(name, change(queue), expected).wait()
            return
    raise AwsError("RequestThrottled", f"Too many requests are changing queue {name}; try again.")


def _queue(session: BrokerSession, view: TopicView) -> SqsQueue:
    settings = view.declared or view.settings  # SQS clients compare what they read with what they set
    assert isinstance(settings, QueueSettings)
    if settings.dead_letter:
        name = session.names.unqualify(settings.dead_letter)
        if name != settings.dead_letter:
            settings = replace(settings, dead_letter=name)
    lease_ms = view.settings.lease_ms if view.declared else 0  # `declared` is set only if a policy applies
    return SqsQueue(
        view.name, view.topic_id, len(view.groups), settings, view.created_ms, policy_lease_ms=lease_ms
    )
