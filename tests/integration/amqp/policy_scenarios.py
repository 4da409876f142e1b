"""What policies do for an AMQP client. The integration tests run these on Plait, the differential on RabbitMQ."""

from __future__ import annotations

from contextlib import suppress
from functools import partial

import pika
import pytest

from tests.integration.amqp.broker import wait_until

TYPES = ("classic", "quorum")


class Host:
    """A new virtual host. `set_policy` and `delete_policy` have the SDK's arguments."""

    def __init__(self, connection, set_policy, delete_policy):
        self.connection, self.set_policy, self.delete_policy = connection, set_policy, delete_policy
        self.channel = connection.channel()
        self.channel.confirm_delivery()

    def declare(self, name, queue_type="classic", arguments=None):
        self.channel.queue_declare(name, durable=True, arguments={"x-queue-type": queue_type, **(arguments or {})})

    def fill(self, name, count):
        for number in range(count):
            with suppress(pika.exceptions.NackError):
                self.channel.basic_publish("", name, b"%d" % number)

    def holds(self, name, expected):
        """Wait for a queue to have as many messages as `expected`, then take and compare them."""
        wait_until(lambda: self.channel.queue_declare(name, passive=True).method.message_count == len(expected))
        assert [int(self.channel.basic_get(name, auto_ack=True)[2]) for _ in expected] == expected

    def outlive(self, period_ms):
        self.declare("clock", "classic", {"x-expires": period_ms})
        wait_until(lambda: self.is_gone("clock"))

    def is_gone(self, name):
        """A publish does not count as a use."""
        try:
            self.channel.basic_publish("", name, b"", mandatory=True)
        except pika.exceptions.NackError:
            return False
        except pika.exceptions.UnroutableError:
            return True

    def dead_letters_to(self, name):
        self.declare(name)
        return {"dead-letter-exchange": "", "dead-letter-routing-key": name}


def only_the_highest_priority_applies(host):
    host.set_policy("low", "^q", {"max-length": 1, "overflow": "reject-publish"}, priority=-1)
    host.set_policy("high", r"^(?!q\.other).*", {"max-length": 3}, priority=2)
    for name, expected in (("q", [2, 3, 4]), ("q.other", [0])):
        host.declare(name)
        host.fill(name, 5)
        host.holds(name, expected)


def apply_to_and_keys_select_the_queue_type(host):
    host.set_policy("classic", "^a", {"max-length": 1}, apply_to="classic_queues")
    host.set_policy("quorum", "^a", {"max-length": 2}, apply_to="quorum_queues")
    host.set_policy("exchanges", "", {"max-length": 4}, apply_to="exchanges", priority=9)
    host.set_policy("streams", "", {"max-length": 4, "max-age": "1D"}, priority=9)
    host.set_policy("limited", "^b", {"max-length": 3, "delivery-limit": 5})
    expectations = {"aclassic": [4], "aquorum": [3, 4], "bclassic": [0, 1, 2, 3, 4], "bquorum": [2, 3, 4]}
    for name, expected in expectations.items():
        host.declare(name, name[1:])
        host.fill(name, 5)
        host.holds(name, expected)


def the_lowest_limit_applies(key, queue_type, host):
    for name, (own, policy, operator) in {"a": (2, 3, 4), "b": (3, 2, 4), "c": (4, 3, 2)}.items():
        host.set_policy(name, f"^{name}$", {key: policy})
        host.set_policy(name, f"^{name}$", {key: operator}, operator=True)
        host.declare(name, queue_type, {f"x-{key}": own})
        host.fill(name, 5)
        host.holds(name, [3, 4])


def overflow_is_the_argument_in_classic_and_the_policy_in_quorum_queues(host):
    host.set_policy("p", "", {"max-length": 2, "overflow": "drop-head"})
    for queue_type, expected in (("classic", [0, 1]), ("quorum", [3, 4])):
        host.declare(queue_type, queue_type, {"x-overflow": "reject-publish"})
        host.fill(queue_type, 5)
        host.holds(queue_type, expected)


def the_operator_policy_decides_overflow(host):
    host.set_policy("p", "^q", {"max-length": 2, "overflow": "drop-head", **host.dead_letters_to("dead")})
    host.set_policy("p", "^q", {"overflow": "reject-publish-dlx"}, operator=True)
    host.declare("q")
    host.fill("q", 4)
    host.holds("dead", [2, 3])
    host.holds("q", [0, 1])


def each_dead_letter_argument_wins(queue_type, host):
    host.declare("own")
    host.set_policy("p", "^q", {"message-ttl": 0, **host.dead_letters_to("dead")})
    host.declare("q1", queue_type, {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "own"})
    host.declare("q2", queue_type, {"x-dead-letter-exchange": "", "x-message-ttl": 600_000})
    host.fill("q1", 1)
    host.fill("q2", 2)
    host.holds("own", [0])
    host.holds("dead", [0, 1])


def a_limit_applies_to_stored_messages_until_it_is_removed(queue_type, host):
    host.declare("q", queue_type)
    host.fill("q", 5)
    host.set_policy("p", "^q", {"max-length": 3, **host.dead_letters_to("dead")})
    host.holds("dead", [0, 1])
    host.set_policy("p", "^q", {"max-length": 2, **host.dead_letters_to("dead")})
    host.holds("dead", [2])
    host.delete_policy("p")
    host.fill("q", 2)
    host.holds("q", [3, 4, 0, 1])


def a_byte_limit_counts_stored_messages(queue_type, host):
    host.declare("q", queue_type)
    host.fill("q", 600)
    held = host.channel.basic_get("q")[0]
    host.set_policy("p", "^q", {"max-length-bytes": 10})
    host.holds("q", [597, 598, 599])
    host.channel.basic_reject(held.delivery_tag)
    host.holds("q", [0])


def a_new_expiry_starts_with_the_policy(queue_type, host):
    """The queue q is idle for longer than its new period, which is measured by queues that expire."""
    host.declare("q", queue_type)
    host.fill("q", 1)
    host.outlive(3_000)
    host.set_policy("p", "^q", {"expires": 3_000})
    host.outlive(100)
    host.holds("q", [0])


def a_new_ttl_spares_stored_messages(queue_type, host):
    host.declare("q", queue_type)
    host.fill("q", 2)
    host.set_policy("p", "^q", {"message-ttl": 0, **host.dead_letters_to("dead")})
    host.declare("q2", queue_type)
    host.fill("q2", 1)
    host.holds("dead", [0])
    host.holds("q", [0, 1])


def the_lower_delivery_limit_applies(host):
    host.set_policy("p", "^q", {"delivery-limit": -1, **host.dead_letters_to("dead")})
    host.set_policy("p", "^q", {"delivery-limit": 1}, operator=True)
    host.declare("q", "quorum", {"x-delivery-limit": 5})
    host.fill("q", 1)
    for _ in range(2):
        host.channel.basic_reject(wait_until(lambda: host.channel.basic_get("q")[0]).delivery_tag)
    host.holds("dead", [0])


def an_unused_queue_expires(queue_type, host):
    host.declare("q", queue_type, {"x-expires": 600_000})
    host.set_policy("p", "^q", {"expires": 200})
    assert wait_until(lambda: host.is_gone("q"))


def the_alternate_exchange_argument_wins(host):
    for name in ("own", "rest"):
        host.declare(name)
        host.channel.exchange_declare(name, "fanout")
        host.channel.queue_bind(name, name)
    host.channel.exchange_declare("x1")
    host.set_policy("p", "^x|^amq.direct", {"alternate-exchange": "rest"})
    host.channel.exchange_declare("x1")
    host.channel.exchange_declare("x2", arguments={"alternate-exchange": "own"})
    for number, exchange in enumerate(("x1", "x2", "amq.direct")):
        host.channel.basic_publish(exchange, "key", b"%d" % number)
    host.holds("rest", [0, 2])
    host.holds("own", [1])
    host.delete_policy("p")
    with pytest.raises(pika.exceptions.UnroutableError):
        host.channel.basic_publish("x1", "key", b"", mandatory=True)


def a_redeclaration_compares_only_arguments(queue_type, host):
    host.set_policy("p", "^q", {"max-length-bytes": 1_000_000})
    host.declare("q", queue_type)
    host.declare("q", queue_type)
    with pytest.raises(pika.exceptions.ChannelClosedByBroker, match="inequivalent arg 'x-max-length-bytes'"):
        host.declare("q", queue_type, {"x-max-length-bytes": 1_000_000})


def _variants(scenario, *variants):
    return {"-".join((scenario.__name__, *each)): partial(scenario, *each) for each in variants or [()]}


_BY_TYPE = [(each,) for each in TYPES]
SCENARIOS = {
    **_variants(only_the_highest_priority_applies),
    **_variants(apply_to_and_keys_select_the_queue_type),
    **_variants(the_lowest_limit_applies, *((k, t) for k in ("max-length", "max-length-bytes") for t in TYPES)),
    **_variants(overflow_is_the_argument_in_classic_and_the_policy_in_quorum_queues),
    **_variants(the_operator_policy_decides_overflow),
    **_variants(each_dead_letter_argument_wins, *_BY_TYPE),
    **_variants(a_limit_applies_to_stored_messages_until_it_is_removed, *_BY_TYPE),
    **_variants(a_byte_limit_counts_stored_messages, *_BY_TYPE),
    **_variants(a_new_expiry_starts_with_the_policy, *_BY_TYPE),
    **_variants(a_new_ttl_spares_stored_messages, *_BY_TYPE),
    **_variants(the_lower_delivery_limit_applies),
    **_variants(an_unused_queue_expires, *_BY_TYPE),
    **_variants(the_alternate_exchange_argument_wins),
    **_variants(a_redeclaration_compares_only_arguments, *_BY_TYPE, ("stream",)),
}
