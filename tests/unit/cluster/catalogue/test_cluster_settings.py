"""Cluster settings: validation, defaults and stored overrides."""

from __future__ import annotations

from dataclasses import fields

import pytest

from cluster.catalogue.cluster_settings import NAMES, ClusterSettings, SharedSettings
from cluster.model.commands import CreateTopic, RegisterNode
from cluster.model.definition_commands import ChangeClusterSettings
from cluster.model.features import FEATURES
from plait.wire import errors
from tests.unit.cluster.logged_catalogue import modern


def test_every_setting_has_a_valid_default_and_a_description():
    shared = SharedSettings()
    for row in shared.describe():
        assert not shared.change({}, [row["name"]])
        other = SharedSettings()
        other.change({row["name"]: row["default"]}, [])
        assert other.values == ClusterSettings()
        assert row["unit"]
        assert row["description"][0].isupper()
    assert [row["name"] for row in shared.describe()] == list(NAMES) == [f.name for f in fields(ClusterSettings)]


def test_values_are_changed_together_and_go_back_to_their_defaults():
    shared = SharedSettings()
    assert shared.change({"moves": 4, "max_backlog_bytes": 1_000}, [])
    assert (shared.values.moves, shared.values.max_backlog_bytes) == (4, 1_000)
    assert not shared.change({"moves": 4}, [])
    assert shared.change({"max_backlog_bytes": None, "dead_after_s": 5}, ["moves"])
    assert shared.values == ClusterSettings(dead_after_s=5)
    assert shared.is_changed("max_backlog_bytes")  # it was told so: it follows no later default
    assert shared.change({}, ["dead_after_s", "max_backlog_bytes"])
    assert shared.to_snapshot() == {}


@pytest.mark.parametrize(
    ("values", "reset", "says"),
    [
        ({"movs": 4}, [], "did you mean moves"),
        ({}, ["zzz"], "valid settings are"),
        ({"moves": 0}, [], "between 1 and"),
        ({"moves": None}, [], "whole number"),
        ({"moves": True}, [], "whole number"),
        ({"moves": "4"}, [], "whole number"),
        ({"moves": 4, "dead_after_s": 0}, [], "dead_after_s"),
        ({"moves": 4}, ["moves"], "both set and reset"),
        ({5: 4}, [], "must be a string"),
    ],
)
def test_invalid_change_is_rejected_atomically(values, reset, says):
    harness = modern()
    error = harness.refused(ChangeClusterSettings(values, reset, 5), errors.SettingInvalid)
    assert says in error.message
    assert harness.catalogue.settings == ClusterSettings()


def test_catalogue_stores_cluster_settings():
    harness = modern()
    assert harness.changes(ChangeClusterSettings({"moves": 4, "move_bytes_per_s": None}, [], 5))
    assert not harness.changes(ChangeClusterSettings({"moves": 4}, [], 6))
    assert harness.restored().settings == ClusterSettings(moves=4, move_bytes_per_s=None)
    harness.value(ChangeClusterSettings({}, ["moves", "move_bytes_per_s"], 7))
    assert harness.restored().settings == ClusterSettings()


def test_new_topics_use_the_cluster_replication_factor():
    harness = modern()
    for node in (2, 3, 4, 5):
        harness.value(RegisterNode(node, f"n{node}", 2, 1, features=FEATURES))

    def replicas(name: str, **settings: int) -> int:
        topic = harness.value(CreateTopic("queue", name, settings, 5))
        return len(harness.catalogue.assignment(topic.groups[0]).target)

    assert replicas("before") == 3
    harness.value(ChangeClusterSettings({"default_replicas": 5}, [], 5))
    assert replicas("after") == 5
    assert replicas("other", replicas=2) == 2
    harness.value(ChangeClusterSettings({"default_replicas": 1}, [], 5))
    assert replicas("single") == 1
