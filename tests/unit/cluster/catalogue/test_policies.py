"""Policies in the catalogue: patterns, precedence, snapshots and namespaces."""

from __future__ import annotations

import random
import re
from contextlib import suppress
from itertools import product
from unittest.mock import Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.catalogue import look_ahead
from cluster.model.commands import (
    ChangeTopic,
    CreateTopic,
    ResizeTopic,
    encode_command,
)
from cluster.model.definition_commands import CreateVirtualHost, DeletePolicy, DeleteVirtualHost, PutPolicy
from cluster.model.topic_settings import settings_from, settings_to_mapping
from cluster.policies.patterns import PatternSet, check_pattern
from cluster.policies.policy import KEYS, AppliedPolicies, Policy, check_fields
from cluster.policies.settings import overlay
from cluster.policies.table import VHOST_POLICIES_MAX
from plait.wire.errors import LimitReached, SettingInvalid, Unavailable
from plait.wire.queue_arguments import parse_declaration
from tests.unit.cluster.logged_catalogue import CatalogueHarness, modern

PATTERNS = [
    *(r"(a)\1", "a(?!b)", "^a*(?!b)", "^(?!a)*", "(?<!a)b."),
    *("", ".*", "^a", "b$", r"^a\.b$", "a|^b", "(?i)^A", "[(?!]", "ab{0}", "^a{2}b?"),
    *(r"^(?!a\.).*", "^(?!a|b)", "^(?!.*b$).+", "^(?=a)(?!ab).*b", r"^a\.(?!b)", "^(?!a)b|a$", "(?i)^(?!A)"),
    *(
        "^((?!ab).)*$",
        "^(?:(?!a).)+$",
        r".*(?<!\.b)$",
        "^(?!b).*(?<=a)$",
        "^(?![)|a])",
        "^(?!a)(?=a)",
        "^(?!a)(?:a)",
    ),
]


def put(name, pattern, definition, vhost="/", priority=0, operator=False):
    return PutPolicy(vhost, name, pattern, "all", priority, definition, operator, 5)


def test_patterns_find_what_a_backtracking_engine_finds():
    patterns = PatternSet(PATTERNS)
    for name in ("".join(each) for length in range(5) for each in product("ab.!", repeat=length)):
        found = {PATTERNS[at] for at in patterns.matching(name)}
        assert found == {each for each in PATTERNS if re.search(each, name)}, name


def test_many_large_patterns_match():
    patterns = PatternSet([f"^{number}:[a-z]{{1,900}}[0-9]{{0,900}}" for number in range(300)])
    assert patterns.matching("17:q") == {17}


@pytest.mark.parametrize("pattern", ["(", "*", r"(a|aa)+\1", "a)", "^(?!a", "(a{900}){9}", "a" * 1_001, "\ud800"])
def test_an_unsupported_pattern_is_refused(pattern):
    with pytest.raises(SettingInvalid):
        check_pattern(pattern)


def test_a_logged_pattern_that_does_not_compile_matches_nothing():
    assert PatternSet(["(", "a"]).matching("(a") == {1}


def test_policies_need_every_node_to_support_them():
    CatalogueHarness().refused(put("p", "", {"expires": 1}), Unavailable)


def test_a_snapshot_keeps_the_declared_settings_and_restores_those_in_effect():
    harness = modern()
    harness.value(CreateTopic("queue", "q", {"max_backlog_records": 9}, 5))
    assert [harness.changes(put("p", "q", {"max-length": 3, "expires": 7})) for _ in range(2)] == [True, False]
    harness.value(ResizeTopic("q", 2, 0, 5))
    harness.value(ChangeTopic("q", {"expires_ms": 7}, 5))
    before, harness.catalogue = harness.catalogue, harness.restored()
    assert list(harness.catalogue.topics()) == list(before.topics())
    assert harness.catalogue.partition_of(before.topic("q").groups[1])[0].settings.max_backlog_records == 3
    harness.value(DeletePolicy("/", "p", False, 5))
    settings = harness.catalogue.topic("q").settings
    assert (settings.max_backlog_records, settings.expires_ms, settings.partitions) == (9, 7, 2)


def test_a_tie_goes_to_the_first_name_and_internal_topics_are_exempt():
    harness = modern()
    for name in "bac":
        harness.value(put(name, "", {"max-age": "1s"}))
    assert harness.value(CreateTopic("topic", "t", {}, 5)).overlay.sources == {"retention_ms": "policy a"}
    assert [each.overlay for each in harness.catalogue.topics() if each.internal] == [None]


def test_a_policy_stays_in_its_namespace():
    harness = modern()

    def limits():
        return [each.settings.max_backlog_records for each in harness.catalogue.topics("queue")]

    for name in ("shop.q", "/shop.q", "q"):
        harness.value(CreateTopic("queue", name, {}, 5))
    harness.value(put("p", "^shop", {"max-length": 1}))
    assert limits() == [1, None, None]
    harness.value(CreateVirtualHost("shop", "shop", 5))
    assert limits() == [None, 1, None]
    harness.value(put("p", "^q$", {"max-length": 2}, "shop"))
    assert limits() == [2, 1, None]


def test_a_namespace_has_a_limit_of_policies():
    harness = modern()
    for number in range(VHOST_POLICIES_MAX):
        harness.value(put(str(number), "q", {"expires": 1}))
    harness.refused(put("more", "q", {"expires": 1}), LimitReached)
    assert harness.changes(put("0", "q", {"expires": 2}))


def _amqp(arguments):
    return parse_declaration("", "/", arguments, durable=True, auto_delete=False).settings()


_VALUES = (-1, 0, 1, 2, 16, 2**63 - 1, "", "x", "99999999999Y", "lazy", "random", "at-least-once", "drop-head")
_VALUES += (None, True, "dead-letter", "soft", "compact", "append", "disabled", "key")


def _is_valid(name, value):
    with suppress(SettingInvalid):
        return check_fields(Policy("p", "", definition={name: value})) is None


_DEFINITIONS = st.fixed_dictionaries(
    {}, optional={name: st.sampled_from([each for each in _VALUES if _is_valid(name, each)]) for name in KEYS}
)
_DECLARATIONS = [
    ("topic", {}),
    ("queue", {}),
    ("queue", {"dead_letter": "d", "overflow": "dead-letter", "max_deliveries": 3}),
    ("queue", {"overflow": "block", "attributes": {"amqp.durable": 1, "amqp.x-max-length": "junk"}}),
    ("queue", _amqp({"x-max-length": 0})),
    ("queue", _amqp({"x-queue-type": "quorum", "x-dead-letter-exchange": "x"})),
]


@given(_DEFINITIONS, st.sampled_from(_DECLARATIONS))
def test_every_valid_definition_gives_valid_settings(definition, declaration):
    policies = AppliedPolicies("p", None, definition)
    effective = overlay(settings_from(*declaration), policies, definition.get("dead_letter")).effective
    assert settings_from(declaration[0], settings_to_mapping(effective)) == effective


def test_a_native_setting_fills_a_default_and_lowers_a_limit():
    harness = modern()
    harness.value(CreateVirtualHost("shop", "shop", 5))
    for name, own in (
        ("plain", {}),
        ("own", {"lease_ms": 70, "max_age_ms": 90, "max_deliveries": 2}),
        ("dead", {}),
    ):
        harness.value(CreateTopic("queue", f"shop.{name}", own, 5))
    definition = {"lease_ms": 50, "max_age_ms": 80, "max_deliveries": 3, "dead_letter": "dead"}
    harness.value(put("p", "", definition | {"expired": "dead-letter"}, "shop"))
    for catalogue in (harness.catalogue, harness.restored()):
        found = [[getattr(each.settings, name) for name in definition] for each in catalogue.topics("queue")]
        assert found == [[50, 80, 3, "shop.dead"], [70, 80, 2, "shop.dead"], [50, 80, 3, None]]
        assert len(catalogue.dead_letter_sources("shop.dead")) == 2


def test_a_policy_is_applied_once_for_each_declaration_that_it_may_match():
    harness = modern()
    for number in range(30):
        harness.value(CreateTopic("queue", f"a{number}", {"attributes": {"kind": (1, True, 2)[number % 3]}}, 5))
        harness.value(CreateTopic("queue", f"b{number}", {"attributes": {"own": number}}, 5))
    topics = harness.catalogue.topic_table
    for command in (put("p", "^a", {"max-length": 1}), put("p", "^a", {"max-length": 2})):
        topics.policies.overlay = Mock(wraps=topics.policies.overlay)
        harness.value(command)
        assert topics.policies.overlay.call_count == 3
    assert [each.settings.max_backlog_records for each in topics.all("queue")] == [2, None] * 30


def test_changed_policies_give_what_a_snapshot_gives():
    rng, harness = random.Random(1), modern()
    harness.value(CreateVirtualHost("a", "a", 5))
    names = ["a", "b", "ab", "ba", "A", "a.a", "a.b", "a.ab", "b.a"]
    for name in names:
        harness.value(CreateTopic("queue", name, rng.choice([{}, {}, {"max_backlog_records": 2}]), 5))
    catalogue = harness.catalogue
    for _ in range(50):
        vhost, name = rng.choice("/a"), rng.choice("pq")
        definition = rng.choice([{"max-length": 1}, {"max-length": 3}, {"dead_letter": "a"}, {"dead_letter": "b"}])
        if catalogue.definitions.policies.get(vhost, name, False) and rng.random() < 0.3:
            harness.value(DeletePolicy(vhost, name, False, 5))
        else:
            harness.value(put(name, rng.choice(PATTERNS), definition, vhost, rng.randrange(2)))
        restored = CatalogueHarness(False).catalogue
        restored.restore(catalogue.snapshot())
        assert list(catalogue.topics()) == list(restored.topics())
        assert list(map(catalogue.dead_letter_sources, names)) == list(map(restored.dead_letter_sources, names))
        assert all(catalogue.partition_of(each.groups[0]) == (each, 0) for each in restored.topics())


@pytest.fixture
def small_steps(monkeypatch):
    for module in ("look_ahead", "topics"):
        monkeypatch.setattr(f"cluster.catalogue.{module}.PLAN_STEP_TOPICS", 2)


def with_queues():
    harness = modern()
    for number, name in enumerate(["a", "b", "ab", "a.a", "a.b", "b.a"]):
        harness.value(CreateTopic("queue", name, {"attributes": {"own": number % 4}}, 5))
    return harness


def test_a_prepared_command_derives_nothing_and_has_the_same_result(small_steps):
    rng, prepared, plain = random.Random(1), with_queues(), with_queues()
    catalogue = prepared.catalogue
    catalogue.definitions.policies.overlay = Mock(side_effect=AssertionError)
    for _ in range(80):
        vhost, name = rng.choice("/abc"), rng.choice("pq")
        definition = rng.choice([{"max-length": 1}, {"max-length": 3}, {"dead_letter": "a.b"}])
        commands = [put(name, rng.choice(PATTERNS), definition, vhost)] * 3
        commands += (
            DeletePolicy(vhost, name, False, 5),
            CreateVirtualHost(vhost, vhost, 5),
            DeleteVirtualHost(vhost, 5),
        )
        command = rng.choice(commands)
        list(look_ahead.prepare(catalogue, prepared.index + 1, encode_command(command)))
        assert catalogue.snapshot() == plain.catalogue.snapshot()
        assert prepared.do(command).changed == plain.do(command).changed
        assert list(catalogue.topics()) == list(plain.catalogue.topics())


def test_preparing_ends_if_the_command_is_applied_meanwhile(small_steps):
    harness, command = with_queues(), put("p", "", {"max-length": 1})
    steps = look_ahead.prepare(harness.catalogue, harness.index + 1, encode_command(command))
    next(steps)
    harness.value(command)
    assert list(steps) == []
    assert {each.settings.max_backlog_records for each in harness.catalogue.topics("queue")} == {1}
