"""Clusters whose nodes are upgraded one by one: what is used when, and what older versions have written."""

from __future__ import annotations

from pathlib import Path

import cbor2
import pytest

from cluster.catalogue import machine as c
from cluster.catalogue.cluster_settings import ClusterSettings
from cluster.model.commands import (
    ActivateFeatures,
    AddNode,
    Command,
    CreateTopic,
    RegisterNode,
    encode_command,
    feature_of,
)
from cluster.model.definition_commands import ChangeClusterSettings, CreateVirtualHost, DeclareExchange, PutUser
from cluster.model.features import ATTRIBUTES_FEATURE, DEFINITIONS_FEATURE, EXTENDED_OPERATIONS_FEATURE, FEATURES
from plait.wire import errors
from tests.unit.cluster.logged_catalogue import House, modern

FORMAT_2 = Path(__file__).parents[1] / "snapshots" / "format-2.cbor"
"""A snapshot that the version before feature 3 has written, of a cluster with nodes, moves and deleted topics."""
NEWS: list[Command] = [
    CreateVirtualHost("shop", "shop", 5),
    DeclareExchange("/", "x", "direct", True, False, False, {}, 5),
    PutUser("kim", "", False, [], 5),
    ChangeClusterSettings({"moves": 3}, [], 5),
]


def restored() -> c.Catalogue:
    catalogue = c.Catalogue()
    catalogue.restore(FORMAT_2.read_bytes())
    return catalogue


def test_a_snapshot_of_the_version_before_is_read_and_written_as_it_was():
    catalogue = restored()
    assert catalogue.snapshot() == FORMAT_2.read_bytes()
    assert (catalogue.cluster_id, catalogue.version, catalogue.applied_index) == ("here", 21, 21)
    assert [topic.name for topic in catalogue.topics()] == [c.COORDINATOR_TOPIC, "events", "orders", "dead"]
    assert catalogue.topic("events").settings.partitions == 5
    assert catalogue.node(2).state == "draining"
    assert (catalogue.node(3).dead, catalogue.node_was_removed(5)) == (True, True)
    assert list(catalogue.assignments.unsettled) == [catalogue.topic("events").groups[0]]
    assert catalogue.settings == ClusterSettings()
    assert [host.name for host in catalogue.definitions.hosts.all()] == ["/"]


def test_what_was_defined_does_not_stay_when_an_older_snapshot_replaces_it():
    house = modern()
    for command in NEWS:
        house.value(command)
    house.catalogue.restore(FORMAT_2.read_bytes())
    assert house.catalogue.snapshot() == FORMAT_2.read_bytes()


@pytest.mark.parametrize("command", NEWS)
def test_nothing_new_is_done_while_a_node_does_not_know_it(command: Command):
    catalogue = restored()
    assert feature_of(command) == DEFINITIONS_FEATURE > catalogue.features
    result = catalogue.apply_command(100, encode_command(command))
    assert isinstance(result.error, errors.Unavailable)
    assert "upgrade the others" in result.error.message
    assert cbor2.loads(catalogue.snapshot())[0] == c.FIRST_SNAPSHOT_FORMAT


@pytest.mark.parametrize("command", NEWS)
def test_older_nodes_can_read_snapshots_until_something_new_is_used(command: Command):
    house = modern()
    house.value(CreateTopic("queue", "q", {}, 4))
    assert cbor2.loads(house.catalogue.snapshot())[0] == c.FIRST_SNAPSHOT_FORMAT
    assert house.changes(command)
    assert cbor2.loads(house.catalogue.snapshot())[0] == c.SNAPSHOT_FORMAT
    assert house.restored().features_used == DEFINITIONS_FEATURE


def test_a_cluster_that_is_upgraded_node_by_node_uses_what_is_new_when_all_are():
    house = House()
    house.catalogue.restore(FORMAT_2.read_bytes())
    house.index = house.catalogue.applied_index
    for node in (1, 2, 3):
        house.value(RegisterNode(node, f"n{node}", 50, 2, features=FEATURES))
        house.refused(NEWS[0], errors.Unavailable)
    house.value(RegisterNode(4, "late", 50, 2, features=FEATURES))
    assert house.changes(NEWS[0])
    house.restored()


def test_once_it_is_used_no_node_is_let_in_that_does_not_know_it():
    house = modern()
    old = DEFINITIONS_FEATURE - 1
    assert house.value(AddNode(44, "a", "a:2", "a:1", "", old, 5)).node_id == 2
    house.value(NEWS[0])
    assert "version" in house.refused(AddNode(55, "b", "b:2", "b:1", "", old, 6), errors.BadRequest).message
    house.refused(RegisterNode(2, "a", 7, 1, features=old), errors.BadRequest)
    house.value(RegisterNode(2, "a", 7, 1, features=FEATURES))
    assert house.value(AddNode(55, "b", "b:2", "b:1", "", FEATURES, 6)).node_id == 3


def test_what_came_with_depth_may_be_written_when_the_catalogue_says_so_and_no_older_node_comes_in_then():
    house = modern()
    old = EXTENDED_OPERATIONS_FEATURE - 1
    assert (house.catalogue.features_supported, house.catalogue.features) == (FEATURES, old)
    assert house.value(AddNode(44, "a", "a:2", "a:1", "", old, 5)).node_id == 2
    assert house.changes(ActivateFeatures(FEATURES, 6))
    assert not house.changes(ActivateFeatures(FEATURES, 7))
    assert house.catalogue.features == house.restored().features == FEATURES
    house.refused(RegisterNode(2, "a", 8, 1, features=old), errors.BadRequest)
    house.refused(AddNode(55, "b", "b:2", "b:1", "", old, 8), errors.BadRequest)


def test_nothing_is_said_to_be_used_that_a_node_does_not_know():
    house = modern()
    old = EXTENDED_OPERATIONS_FEATURE - 1
    house.value(AddNode(44, "a", "a:2", "a:1", "", old, 5))
    house.value(RegisterNode(2, "a", 6, 1, features=old))
    house.refused(ActivateFeatures(FEATURES, 7), errors.Unavailable)
    assert (house.catalogue.features, house.catalogue.features_used) == (old, 0)
    house.value(RegisterNode(2, "a", 8, 2, features=1))
    assert house.catalogue.features == 1, "older versions go by what all know now, and so does this one with them"


def test_what_a_command_without_effect_is_about_is_not_used():
    house = modern()
    assert not house.changes(ChangeClusterSettings({}, ["moves"], 5))
    assert cbor2.loads(house.catalogue.snapshot())[0] == c.FIRST_SNAPSHOT_FORMAT


def test_a_queue_with_newer_settings_is_created_when_all_nodes_know_them():
    new = CreateTopic("queue", "q", {"delay_ms": 5}, 6)
    assert feature_of(new) == ATTRIBUTES_FEATURE
    catalogue = restored()
    assert isinstance(catalogue.apply_command(100, encode_command(new)).error, errors.Unavailable)
    house = modern()
    house.value(CreateTopic("queue", "older", {"lease_ms": 500}, 4))
    assert cbor2.loads(house.catalogue.snapshot())[0] == c.FIRST_SNAPSHOT_FORMAT
    house.value(new)
    assert cbor2.loads(house.catalogue.snapshot())[0] == c.SNAPSHOT_FORMAT
    restored_catalogue = house.restored()
    assert restored_catalogue.features_used == ATTRIBUTES_FEATURE
    assert restored_catalogue.topic("q").settings.delay_ms == 5
