"""The mirror takes a queue's messages only if the copy keeps and routes them as the source would."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from plait.tools.mirror import keeping
from plait.tools.mirror.amqp.room import Room
from plait.tools.mirror.amqp.topology import Queue, Topology
from plait.wire.mirror.queue_rules import Binding, Exchange, Policy, QueueRules, VirtualHost

LIMITS = st.none() | st.integers(1, 3)
RULES = st.builds(
    QueueRules,
    max_messages=LIMITS,
    max_bytes=LIMITS,
    drops_when_full=st.booleans(),
    ttl_ms=LIMITS,
    expires_ms=LIMITS,
    dead_letter_exchange=st.sampled_from([None, "", "dead"]),
    dead_letters_expired=st.booleans(),
)


def place_of_oldest(rules, messages, size_bytes, idle_ms):
    """Where the oldest message of an unused queue is, or None if it is gone."""
    is_over = messages > (rules.max_messages or messages) or size_bytes > (rules.max_bytes or size_bytes)
    if is_over and rules.drops_when_full:
        return rules.dead_letter_exchange
    ttl_ms = rules.ttl_ms or 99
    expires_ms = rules.expires_ms or 99
    if ttl_ms <= min(idle_ms, expires_ms):
        return rules.dead_letter_exchange if rules.dead_letters_expired else None
    return None if expires_ms <= idle_ms else "queue"


@given(RULES, RULES, st.integers(1, 4), st.integers(1, 4), st.integers(0, 4))
def test_an_accepted_copy_has_each_message_that_the_source_would_have(source, target, messages, size, idle_ms):
    if not keeping.differences(source, target) and place_of_oldest(source, messages, size, idle_ms) == "queue":
        assert place_of_oldest(target, messages, size, idle_ms) == "queue"


@given(RULES)
def test_an_equal_copy_is_accepted(rules):
    assert keeping.differences(rules, rules) == []


@pytest.mark.parametrize(
    ("arguments", "found"),
    [
        ({"x-message-ttl": 5_000}, "it sends dead letters to the queue 'jobs', and its copy nowhere"),
        ({"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "jobs"}, "after 5 s, and its copy does not"),
        ({"x-message-ttl": 5_000, "x-dead-letter-exchange": "x"}, "and its copy to the exchange 'x'"),
    ],
)
def test_a_delay_queue_needs_the_same_delay_and_route(arguments, found):
    delay = {"x-message-ttl": 5_000, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "jobs"}
    (difference,) = keeping.differences(
        Queue("later", arguments=delay).rules, Queue("later", arguments=arguments).rules
    )
    assert found in difference


@pytest.mark.parametrize(
    ("ttl_ms", "is_renewed", "may_expire"),
    [(4_000, True, False), (4_000, False, True), (7_500, True, True), (None, True, True)],
)
def test_an_expiring_queue_is_safe_only_if_it_empties_first(ttl_ms, is_renewed, may_expire):
    """Laravel gives twice the TTL. A quorum queue is not renewed: vyuldashev/laravel-queue-rabbitmq PR 633."""
    assert keeping.may_expire_with_messages(QueueRules(ttl_ms=ttl_ms, expires_ms=8_000), is_renewed) == may_expire


def test_the_lowest_limit_of_argument_policy_and_operator_policy_applies():
    policies = [
        Policy("low", "^jobs", {"max-length": 1}, priority=1),
        Policy("high", "^jobs", {"max-length": 50, "message-ttl": 7, "dead-letter-exchange": "a"}, priority=2),
        Policy("other type", ".*", {"max-length": 2}, "quorum_queues", priority=3),
        Policy("operator", ".*", {"max-length": 20}, is_operator=True),
    ]
    queue = Queue("jobs", arguments={"x-message-ttl": 9, "x-dead-letter-exchange": "b"})
    rules = queue.with_policies(policies, is_applied=False).rules
    assert (rules.max_messages, rules.ttl_ms, rules.dead_letter_exchange) == (20, 7, "b")


@pytest.mark.parametrize(("kind", "drops"), [("classic", True), ("quorum", False)])
def test_a_policys_overflow_wins_only_for_a_quorum_queue(kind, drops):
    """As in rabbitmq/rabbitmq-server issue 10949."""
    queue = Queue("jobs", kind, arguments={"x-overflow": "drop-head"})
    policy = Policy("all", ".*", {"overflow": "reject-publish"})
    assert queue.with_policies([policy], is_applied=False).rules.drops_when_full == drops


def test_dead_letters_are_followed_through_exchanges_and_queues():
    host = VirtualHost(
        [
            Exchange("first", "direct", alternate="other"),
            Exchange("second", "fanout"),
            Exchange("other", "fanout"),
        ],
        [
            Binding("first", "second", "exchange", "key"),
            Binding("first", "unrelated", "queue", "another key"),
            Binding("second", "retry", "queue"),
            Binding("second", "monitor", "queue"),
            Binding("other", "parked", "queue"),
        ],
    )
    queues = dict.fromkeys(("unrelated", "parked", "last"), QueueRules()) | {
        "jobs": QueueRules(dead_letter_exchange="first", dead_letter_key="key"),
        "retry": QueueRules(dead_letter_exchange="", dead_letter_key="last"),
        "monitor": QueueRules(is_temporary=True),
    }
    assert Topology(host, queues).chain("jobs") == ["jobs", "parked", "retry", "last"]


@given(st.lists(st.tuples(st.lists(st.integers(0, 9), max_size=4), st.integers(0, 3)), max_size=8))
def test_room_fills_a_queue_exactly(steps):
    queue = Queue("jobs", arguments={"x-max-length": 5, "x-max-length-bytes": 20})
    room, stored = Room(), []
    for sizes, consumed in steps:
        count = room.count_fitting(queue, len(stored), sizes)
        room.on_sent(sizes[:count])
        stored += sizes[:count]
        assert len(stored) <= 5
        assert sum(stored) <= 20
        assert count == len(sizes) or len(stored) == 5 or sum(stored) + sizes[count] > 20
        del stored[:consumed]


@pytest.mark.parametrize(
    ("in_statistics", "listed", "ready", "fitting"),
    [(2, 2, 2, 8), (2, 2, 1, 8), (2, 8, 8, None), (2, 2, 8, None), (2, 1, 1, None), (None, 2, 2, None)],
)
def test_room_trusts_only_statistics_that_cover_the_other_messages(in_statistics, listed, ready, fitting):
    size_bytes = None if in_statistics is None else 10 * in_statistics
    queue = Queue(
        "jobs",
        arguments={"x-max-length-bytes": 100},
        messages=listed,
        message_bytes=size_bytes,
        messages_in_statistics=in_statistics,
    )
    assert Room().count_fitting(queue, ready, [10] * 20) == fitting
