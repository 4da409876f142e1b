"""A catalogue command that is in the log already has the outcome that the older replicas gave it."""

from __future__ import annotations

import pytest

from cluster.catalogue.command_features import feature_to_propose
from cluster.model.commands import ActivateFeatures, ChangeTopic, CreateTopic, RegisterNode
from cluster.model.definition_commands import DeclareExchange, PutPolicies, PutPolicy
from cluster.model.features import FEATURES
from plait.wire.errors import Unavailable
from tests.unit.cluster.logged_catalogue import CatalogueHarness

NEW_KEYS = [{"leader_rack": "a"}, {"delayed-retry-type": "all", "delayed-retry-min": 5}, {"fair_by": "key"}]


def cluster_of(*levels: int) -> CatalogueHarness:
    harness = CatalogueHarness()
    for node_id, level in enumerate(levels, 1):
        harness.value(RegisterNode(node_id, f"n{node_id}", 2, 1, features=level))
    harness.value(ActivateFeatures(min(levels), 3))
    harness.value(CreateTopic("queue", "jobs", {}, 4))
    return harness


def policy_commands(definition: dict) -> list:
    fields = ["p", "^jobs", "all", 0, definition, False]
    return [PutPolicy("/", *fields, 5), PutPolicies("/", [fields], 5)]


@pytest.mark.parametrize("definition", NEW_KEYS)
def test_a_policy_that_an_older_leader_logged_and_refused_is_refused(definition):
    for command in policy_commands(definition):
        harness = cluster_of(8, FEATURES, 8)
        error = harness.refused(command, Unavailable)
        assert error.message.endswith("upgrade node 1 (n1), node 3 (n3)")
        assert not harness.restored().definitions.policies, "the older release can still read the snapshot"


@pytest.mark.parametrize("definition", NEW_KEYS)
def test_a_policy_that_version_0_4_may_have_acknowledged_keeps_its_effect(definition):
    for command in policy_commands(definition):
        harness = cluster_of(8, 9, 8)
        assert harness.changes(command)
        assert harness.catalogue.features == 8


def test_the_outcome_is_the_same_after_a_snapshot():
    for levels in (8, 9), (8, FEATURES):
        replayed = cluster_of(*levels)
        loaded = cluster_of(*levels)
        loaded.catalogue = loaded.restored()
        for command in policy_commands(NEW_KEYS[0]):
            assert replayed.do(command).changed == loaded.do(command).changed
        assert replayed.catalogue.snapshot() == loaded.catalogue.snapshot()


def test_a_node_that_was_rolled_back_is_named_again():
    harness = cluster_of(8, FEATURES)
    harness.value(RegisterNode(2, "n2", 5, 2, features=8))
    error = harness.refused(ChangeTopic("jobs", {"fair_by": "key"}, 6), Unavailable)
    assert error.message.endswith("upgrade node 1 (n1), node 2 (n2)")


def test_a_level_that_is_about_to_be_activated_is_worth_a_retry():
    harness = cluster_of(8)
    assert not harness.catalogue.level_error(9).retriable
    harness.value(RegisterNode(1, "n1", 5, 2, features=FEATURES))
    assert harness.catalogue.level_error(9).retriable


def test_what_no_replica_has_ever_refused_is_applied():
    exchange = DeclareExchange("/", "x", "direct", True, False, False, {"x-delayed-type": "x-consistent-hash"}, 5)
    assert feature_to_propose(exchange) > 6
    assert cluster_of(6, FEATURES).changes(exchange)


def test_a_delayed_exchange_needs_the_second_release():
    command = DeclareExchange("/", "x", "x-delayed-message", True, False, False, {"x-delayed-type": "direct"}, 5)
    cluster_of(5, FEATURES).refused(command, Unavailable)
    assert cluster_of(5, 6).changes(command), "that release has acknowledged it"
