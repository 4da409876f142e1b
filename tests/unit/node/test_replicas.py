"""Catalogue changes reach the partitions of a topic that is still opening."""

from __future__ import annotations

from types import SimpleNamespace
from unittest.mock import Mock

import trio

from cluster.catalogue.topics import Topic
from cluster.model.subscription_commands import Subscribe
from node.replicas import Replicas, SubscriptionsChanged, _LocalTopic


async def test_opening_topic_learns_of_a_new_subscription():
    topic = Mock(Topic, topic_id=7, kind="topic")
    partition = Mock(topic=topic, stopped=False)
    replicas = Replicas(Mock(), Mock(), Mock())
    replicas._topics[7] = _LocalTopic(topic, {0: partition}, ready=trio.Event())
    assert replicas.partitions(7) is None

    await replicas._apply_change(SimpleNamespace(command=Subscribe("events", "audit", {}, 0), value=topic))

    assert [type(call.args[0]) for call in partition.post.call_args_list] == [SubscriptionsChanged]
