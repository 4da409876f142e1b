"""Cancelling a consumer deletes its ephemeral subscription only if no new dead letter can appear."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from cluster.model.commands import CreateTopic
from cluster.model.subscription_commands import RegisterConsumer, Subscribe, UnregisterConsumer
from node.broker.consume.subscriptions import TopicSubscriptions
from node.broker.service import BrokerContext
from node.partition.describe import PartitionStats
from replication.runtime.promise import Promise
from tests.unit.cluster.logged_catalogue import modern


def answered(value: Any) -> Promise[Any]:
    promise: Promise[Any] = Promise()
    promise.resolve(value)
    return promise


@pytest.mark.parametrize(("leased", "attached", "stays"), [(0, 0, False), (1, 0, True), (0, 1, True)])
async def test_subscription_is_kept_if_another_consumer_may_have_left_dead_letters(
    leased: int, attached: int, stays: bool
) -> None:
    state = modern()
    state.value(CreateTopic("topic", "events", {}, 3))
    state.value(Subscribe("events", "passing", {"durable": False, "dead_letter": "failed"}, 4))
    number = state.catalogue.version
    for consumer in ("1.1.1", "1.1.2"):
        state.value(RegisterConsumer(number, consumer, 5))

    def overtaken(command: UnregisterConsumer) -> Promise[Any]:
        """Unregister the other consumer after the partition has reported its stats."""
        state.value(UnregisterConsumer(number, "1.1.2", False, 6))
        return answered(state.value(command))

    stats = PartitionStats({}, {"passing": (1, leased, attached)})
    metadata: Any = SimpleNamespace(
        catalogue=state.catalogue, submit_nowait=overtaken, read_barrier=answered(None).wait
    )
    routes: Any = SimpleNamespace(stopped=False, call=lambda group, question: answered(stats))
    unused: Any = None
    context = BrokerContext(metadata, unused, routes, unused, unused, unused, unused, unused)
    await TopicSubscriptions(context)._submit_with_retry(UnregisterConsumer(number, "1.1.1", True, 6))
    assert (state.catalogue.subscriptions.by_id(number) is not None) == stays
