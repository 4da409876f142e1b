"""Settings of topics and queues that are there already."""

from __future__ import annotations

from typing import Any

import pytest

from cluster.model.commands import ChangeTopic, CreateTopic
from cluster.model.features import EXTENDED_OPERATIONS_FEATURE
from plait.wire import errors
from tests.unit.cluster.logged_catalogue import House, modern


def house_with_a_queue(**settings: Any) -> House:
    house = modern()
    house.value(CreateTopic("queue", "orders", settings, 4))
    return house


def test_what_is_named_is_changed_and_the_rest_stays() -> None:
    house = house_with_a_queue(lease_ms=500, max_backlog_records=7)
    before = house.catalogue.topic("orders")
    changed = house.value(ChangeTopic("orders", {"lease_ms": 900, "paused": True}, 5))
    assert (changed.settings.lease_ms, changed.settings.paused) == (900, True)
    assert changed.settings.max_backlog_records == 7
    assert (changed.topic_id, changed.groups) == (before.topic_id, before.groups)
    assert house.catalogue.topic("orders") == changed == house.restored().topic("orders")
    assert house.catalogue.features_used == EXTENDED_OPERATIONS_FEATURE


def test_creating_it_with_the_settings_of_now_is_fine_and_with_the_former_ones_is_not() -> None:
    house = house_with_a_queue(lease_ms=500)
    house.value(ChangeTopic("orders", {"lease_ms": 900}, 5))
    assert not house.changes(CreateTopic("queue", "orders", {"lease_ms": 900}, 6))
    house.refused(CreateTopic("queue", "orders", {"lease_ms": 500}, 7), errors.AlreadyExists)


def test_the_same_values_again_change_nothing() -> None:
    house = house_with_a_queue(lease_ms=500)
    assert not house.changes(ChangeTopic("orders", {"lease_ms": 500}, 5))
    assert house.catalogue.features_used < EXTENDED_OPERATIONS_FEATURE


@pytest.mark.parametrize(
    ("name", "settings", "error", "said"),
    [
        ("orders", {"partitions": 3}, errors.SettingInvalid, "resize"),
        ("orders", {"replicas": 1}, errors.SettingInvalid, "resize"),
        ("orders", {"lease_ms": 1}, errors.SettingInvalid, "between"),
        ("orders", {"paused": 1}, errors.SettingInvalid, "true or false"),
        ("orders", {"retention_ms": 1}, errors.SettingInvalid, "to a topic, not to a queue"),
        ("orders", {"dead_letter": "orders"}, errors.SettingInvalid, "its own dead letters"),
        ("orders", {"overflow": "dead-letter"}, errors.SettingInvalid, "dead_letter must name"),
        ("nothing", {"lease_ms": 900}, errors.NotFound, "there is no topic or queue"),
        ("plait.subscriptions", {"retention_ms": 900}, errors.NotFound, "there is no topic or queue"),
    ],
)
def test_what_cannot_be_is_refused_as_a_whole(
    name: str, settings: dict[str, Any], error: type[errors.PlaitError], said: str
) -> None:
    house = house_with_a_queue()
    refusal = house.refused(ChangeTopic(name, {"max_deliveries": 3, **settings}, 5), error)
    assert said in refusal.message


def test_nothing_is_changed_while_a_node_would_not_understand_it() -> None:
    house = House()
    house.value(CreateTopic("queue", "orders", {}, 4))
    house.refused(ChangeTopic("orders", {"lease_ms": 900}, 5), errors.Unavailable)
