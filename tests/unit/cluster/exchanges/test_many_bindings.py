"""The work that many bindings cause in one step of the event loop."""

import gc
from unittest.mock import patch

import pytest

from cluster.exchanges.binding import Binding
from cluster.exchanges.matchers import TopicMatcher
from cluster.model.commands import CreateTopic, DeleteTopic
from cluster.model.definition_commands import Bind
from tests.unit.cluster.logged_catalogue import modern


def bound(**counts):
    harness = modern()
    for queue, count in counts.items():
        harness.value(CreateTopic("queue", queue, {}, 5))
        for number in range(count):
            harness.value(Bind("/", "amq.topic", "queue", queue, f"key.{number}", {}, 5))
    return harness


def matcher_of(harness):
    return harness.catalogue.definitions.exchanges.bindings.matcher("/", "amq.topic", "topic")


@pytest.mark.parametrize(("deleted", "kept", "removals"), [("many", "few", 0), ("few", "many", 2)])
def test_deleting_a_queue_encodes_no_binding_and_indexes_only_the_smaller_part(deleted, kept, removals):
    harness = bound(many=20, few=2)
    with (
        patch.object(Binding, "key") as key,
        patch.object(TopicMatcher, "remove", autospec=True, side_effect=TopicMatcher.remove) as remove,
    ):
        harness.value(DeleteTopic(deleted, 0, 5))
    assert (key.call_count, remove.call_count) == (0, removals)
    assert [each.destination for each in matcher_of(harness).match("key.1", {})] == [kept]


def test_the_garbage_collector_skips_the_rows_of_the_catalogue():
    harness = bound(orders=1)
    topic = harness.catalogue.topic("orders")
    rows = [topic, harness.catalogue.assignment(topic.groups[0]), matcher_of(harness)._root]
    assert not any(map(gc.is_tracked, rows))
