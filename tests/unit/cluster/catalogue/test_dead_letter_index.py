"""The catalogue's lookup of the queues and subscriptions that use a dead-letter queue."""

from __future__ import annotations

from cluster.model.commands import ChangeTopic, CreateTopic, DeleteTopic
from cluster.model.subscription_commands import ChangeSubscription, Subscribe, Unsubscribe
from tests.unit.cluster.logged_catalogue import modern


def sources(catalogue, target):
    found = [*catalogue.dead_letter_sources(target), *catalogue.subscriptions.dead_letter_sources(target)]
    return [each.name for each in found]


def test_sources_follow_changes_deletions_and_snapshots():
    harness = modern()
    harness.value(CreateTopic("topic", "events", {}, 1))
    for name in ("a", "b"):
        harness.value(CreateTopic("queue", name, {"dead_letter": "old"}, 1))
        harness.value(Subscribe("events", f"sub-{name}", {"dead_letter": "old"}, 1))
    earlier = harness.restored()
    steps = [
        (ChangeTopic("b", {"dead_letter": "new"}, 2), ["a", "sub-a", "sub-b"], ["b"]),
        (ChangeTopic("a", {"dead_letter": "new"}, 2), ["sub-a", "sub-b"], ["a", "b"]),
        (ChangeSubscription("events", "sub-a", {"dead_letter": "new"}, 2), ["sub-b"], ["a", "b", "sub-a"]),
        (ChangeTopic("a", {"dead_letter": None}, 2), ["sub-b"], ["b", "sub-a"]),
        (Unsubscribe("events", "sub-b", 2), [], ["b", "sub-a"]),
        (DeleteTopic("b", 0, 2), [], ["sub-a"]),
        (DeleteTopic("events", 0, 2), [], []),
    ]
    for command, old, new in steps:
        harness.value(command)
        for catalogue in (harness.catalogue, harness.restored()):
            assert (sources(catalogue, "old"), sources(catalogue, "new")) == (old, new), command

    assert sources(earlier, "old") == ["a", "b", "sub-a", "sub-b"]
    earlier.restore(harness.catalogue.snapshot())
    assert sources(earlier, "old") == []
