"""The catalogue's shared subscriptions: which there are, and when those that are not durable go."""

from __future__ import annotations

import cbor2
import pytest

from cluster.catalogue import machine as c
from cluster.catalogue import subscriptions
from cluster.catalogue.subscriptions import Subscription
from cluster.model.commands import CreateTopic, DeleteTopic, RegisterNode, ResizeTopic, SetLiveness, feature_of
from cluster.model.features import EXTENDED_OPERATIONS_FEATURE, FEATURES
from cluster.model.subscription_commands import (
    ExpireSubscription,
    RegisterConsumer,
    Subscribe,
    UnregisterConsumer,
    Unsubscribe,
)
from plait.wire import errors
from tests.unit.cluster.logged_catalogue import House, modern


@pytest.fixture
def house() -> House:
    house = modern()
    house.value(CreateTopic("topic", "events", {"partitions": 3}, 3))
    house.value(CreateTopic("queue", "jobs", {}, 3))
    return house


def found(house: House, name: str = "billing") -> Subscription | None:
    topic = house.catalogue.topic("events")
    return house.catalogue.subscriptions.get(topic.topic_id, name) if topic is not None else None


def test_a_subscription_has_an_id_of_its_own_and_knows_how_many_partitions_there_were(house: House) -> None:
    assert house.changes(Subscribe("events", "billing", {"max_deliveries": 3}, 5))
    first = found(house)
    assert first is not None
    assert (first.partitions, first.settings.max_deliveries, first.settings.durable) == (3, 3, True)
    house.value(ResizeTopic("events", 5, 0, 6))
    assert house.changes(Unsubscribe("events", "billing", 7))
    assert found(house) is None
    assert house.changes(Subscribe("events", "billing", {}, 8))
    second = found(house)
    assert second is not None
    assert second.subscription_id > first.subscription_id
    assert second.partitions == 5
    house.restored()


def test_the_same_again_is_the_same_and_other_settings_are_refused(house: House) -> None:
    assert house.changes(Subscribe("events", "billing", {"max_deliveries": 3, "start": "end"}, 5))
    for same in ({}, {"max_deliveries": 3}, {"start": 17}, {"start_ms": 5}):
        assert not house.changes(Subscribe("events", "billing", same, 6))
    refused = house.refused(Subscribe("events", "billing", {"dead_letter": "jobs"}, 6), errors.AlreadyExists)
    assert "dead_letter is None, not 'jobs'" in refused.message


@pytest.mark.parametrize(
    ("command", "error"),
    [
        (Subscribe("nothing", "s", {}, 5), errors.NotFound),
        (Subscribe("jobs", "s", {}, 5), errors.WrongKind),
        (Subscribe(c.COORDINATOR_TOPIC, "s", {}, 5), errors.NotFound),
        (Subscribe("events", "no name", {}, 5), errors.NameInvalid),
        (Subscribe("events", "s", {"start": -1}, 5), errors.SettingInvalid),
        (Subscribe("events", "s", {"start": True}, 5), errors.SettingInvalid),
        (Subscribe("events", "s", {"durable": 1}, 5), errors.SettingInvalid),
        (Subscribe("events", "s", {"dead_letter": "events"}, 5), errors.SettingInvalid),
        (Subscribe("events", "s", {"dead_letter": ["x"]}, 5), errors.SettingInvalid),
        (Subscribe("events", "s", {"filter": {"pattern": 5}}, 5), errors.SettingInvalid),
        (Subscribe("events", "s", {"filter": {"headers": [["a"]]}}, 5), errors.SettingInvalid),
        (Subscribe("events", "s", {"filter": {}}, 5), errors.SettingInvalid),
        (Subscribe("events", "s", {"lease": 1}, 5), errors.SettingInvalid),
        (Unsubscribe("events", "s", 5), errors.NotFound),
        (RegisterConsumer(99, "1.1.1", 5), errors.NotFound),
    ],
)
def test_what_cannot_be_is_refused_and_changes_nothing(
    house: House, command: c.Command, error: type[errors.PlaitError]
) -> None:
    house.refused(command, error)


def test_they_go_with_their_topic(house: House) -> None:
    house.value(Subscribe("events", "billing", {}, 5))
    house.value(Subscribe("events", "passing", {"durable": False}, 5))
    house.value(DeleteTopic("events", 0, 6))
    assert not house.catalogue.subscriptions
    assert list(house.catalogue.subscriptions.unused(lambda consumer: False)) == []


def test_one_that_is_not_durable_goes_with_the_last_consumer_that_cancels(house: House) -> None:
    house.value(Subscribe("events", "billing", {"durable": False}, 5))
    number = house.catalogue.version
    assert house.changes(RegisterConsumer(number, "1.1.1", 6))
    assert not house.changes(RegisterConsumer(number, "1.1.1", 6)), "it was sent again"
    assert house.changes(RegisterConsumer(number, "1.1.2", 6))
    assert house.changes(UnregisterConsumer(number, "1.1.1", True, 7))
    assert not house.changes(UnregisterConsumer(number, "1.1.1", True, 7))
    assert found(house) is not None
    assert house.restored().subscriptions.by_id(number) == found(house)
    assert house.changes(UnregisterConsumer(number, "1.1.2", True, 8))
    assert found(house) is None


def test_one_whose_last_consumer_is_cut_off_stays_until_it_has_been_alone_for_long(house: House) -> None:
    house.value(Subscribe("events", "billing", {"durable": False}, 5))
    number = house.catalogue.version
    catalogue = house.catalogue
    house.value(RegisterConsumer(number, "1.1.1", 6))
    house.value(UnregisterConsumer(number, "1.1.1", False, 7))
    assert [each.registrations for each in catalogue.subscriptions.unused(catalogue.consumer_is_live)] == [1]
    house.value(RegisterConsumer(number, "1.1.2", 8))
    house.value(UnregisterConsumer(number, "1.1.2", False, 9))
    assert not house.changes(ExpireSubscription(number, 1, 10)), "somebody was there since"
    assert found(house) is not None
    assert house.changes(ExpireSubscription(number, 2, 10))
    assert found(house) is None


def test_consumers_of_dead_nodes_and_of_earlier_lives_do_not_keep_it(house: House) -> None:
    house.value(Subscribe("events", "billing", {"durable": False}, 5))
    number = house.catalogue.version
    catalogue = house.catalogue
    house.value(RegisterConsumer(number, "1.1.1", 6))
    assert not house.changes(ExpireSubscription(number, 1, 7))
    house.value(SetLiveness(1, 1, True, 8))
    assert len(list(catalogue.subscriptions.unused(catalogue.consumer_is_live))) == 1
    house.value(SetLiveness(1, 1, False, 9))
    assert list(catalogue.subscriptions.unused(catalogue.consumer_is_live)) == [], "it was only cut off"
    house.value(RegisterNode(1, "n1", 10, 2, features=FEATURES))
    assert house.changes(ExpireSubscription(number, 1, 11))


def test_there_are_bounds(house: House, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(subscriptions, "SUBSCRIPTIONS_TOPIC_MAX", 1)
    house.value(Subscribe("events", "one", {}, 5))
    house.refused(Subscribe("events", "two", {}, 5), errors.LimitReached)


def test_older_nodes_can_read_snapshots_while_there_are_none(house: House) -> None:
    assert cbor2.loads(house.catalogue.snapshot())[0] == c.FIRST_SNAPSHOT_FORMAT
    command = Subscribe("events", "one", {}, 5)
    assert feature_of(command) == EXTENDED_OPERATIONS_FEATURE
    old = House()
    old.refused(command, errors.Unavailable)
    house.value(command)
    assert cbor2.loads(house.catalogue.snapshot())[0] == c.SECTIONS_SNAPSHOT_FORMAT
    assert house.restored().features_used == EXTENDED_OPERATIONS_FEATURE
    house.value(Unsubscribe("events", "one", 5))
    assert cbor2.loads(house.catalogue.snapshot())[0] == c.SNAPSHOT_FORMAT
