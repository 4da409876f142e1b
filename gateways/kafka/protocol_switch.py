"""Lets a group switch between the classic and the KIP-848 protocol in a rolling restart.

A group has members of one protocol at a time. A consumer of the other one is told to retry until they have left,
provided that they read all of its topics in the meantime. Otherwise it is refused.
"""

from __future__ import annotations

from collections.abc import Collection

import structlog

from gateways.kafka.consumer_protocol import CONSUMER
from gateways.kafka.session import Request, Session
from plait.wire.errors import PlaitError, WrongKind

RETRY_MS = 500
"""How long the response waits, because some clients retry at once."""


class _SwitchState:
    def __init__(self, _: Session) -> None:
        self.is_logged = False


async def should_retry_join(request: Request, error: PlaitError, topics: Collection[str]) -> bool:
    """Return whether a consumer of `topics` whose join failed with `error` should retry it."""
    if not isinstance(error, WrongKind) or error.reason != "inconsistent_protocol":
        return False
    group = request.body.group_id
    try:
        read = await _topics_read(request, group)
    except PlaitError as failure:
        return failure.retriable
    if read is not None and not (read and read.issuperset(topics)):
        return False
    switch, clock = request.session.state(_SwitchState), request.session.env.clock
    if not switch.is_logged:
        switch.is_logged = True
        structlog.get_logger("plait.kafka").warning(
            "consumer waits for the members of the other group protocol to leave",
            group=group,
            client_id=request.client_id,
        )
    await clock.sleep_ms(RETRY_MS)
    return True


async def _topics_read(request: Request, group: str) -> set[str] | None:
    """Return the topics of the group's Kafka consumers, or None if the group has no members now."""
    broker = request.broker
    if (assigned := await broker.kafka_groups.describe(group).wait()) is not None:
        members = [each for each in assigned.members if each.kafka is not None]
        views = map(broker.topology.topic_by_id, {each for member in members for each in member.topic_ids})
        named = {name for member in members if member.kafka for name in member.kafka.topic_names}
        return named | {view.name for view in views if view is not None}
    classic = await broker.classic_groups.describe(group).wait()
    if classic is None or not classic.members:
        return None
    return set(classic.topics) if classic.protocol_type == CONSUMER else set()
