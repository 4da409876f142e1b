"""Consumers on a native connection: lifecycle, delivery and flow control."""

from __future__ import annotations

from typing import Any

import pytest

from plait.wire.batch import BatchLimits, RecordRun, iterate_run
from plait.wire.errors import NotFound
from plait.wire.native.requests import core
from plait.wire.native.requests.queue_admin import Claim
from plait.wire.native.responses import ConsumerGone, Deliver, Delivered, Failed, Ok
from tests.unit.gateways.native.consume_helpers import leased
from tests.unit.gateways.native.scripted import (
    ScriptedAttachment,
    ScriptedBroker,
    Settled,
    Talk,
    errors,
    give,
)

OK = memoryview(b"")


class Consuming:
    """A session with one attached consumer, tag 5."""

    def __init__(self, broker: ScriptedBroker | None = None, **limits: Any) -> None:
        self.talk = Talk(broker, **limits)
        self.broker = self.talk.broker
        self.attachment = ScriptedAttachment(self.broker)
        self.broker.answers["attach"] = self.attachment
        assert self.talk.say(core.Consume(5, "jobs", "", 10, 30_000, correlation=2)) == [Ok(2, [], OK)]
        name, subscription, self.options, receiver = self.broker.calls("attach")[0].arguments
        self.deliver, self.gone = receiver.deliver, receiver.on_closed
        assert (name, subscription) == ("jobs", "")


def test_a_consumer_is_attached_with_its_options() -> None:
    options = Consuming().options
    assert (options.prefetch, options.lease_ms, options.client) == (10, 30_000, "native/1")


def test_delivery_does_not_copy_records() -> None:
    consuming = Consuming()
    first = leased(b"one", b"two", lease_id=8, deliveries=3)
    consuming.deliver(1, [first, leased(b"three")])
    assert any(part is first.run.body for part in consuming.talk.session.write_buffer._buffers)
    (answer,) = consuming.talk.heard()
    assert isinstance(answer, Deliver)
    assert (answer.tag, answer.partition) == (5, 1)
    assert [(each.lease_id, each.deliveries, each.run.count) for each in answer.runs] == [(8, 3, 2), (1, 1, 1)]
    values = [record.value for each in answer.runs for record in iterate_run(each.run)]
    assert values == [b"one", b"two", b"three"]
    assert consuming.talk.counters.records_delivered == 3


def test_many_runs_are_put_into_several_frames() -> None:
    consuming = Consuming()
    runs = [leased(b"%d" % number) for number in range(2_000)]
    consuming.deliver(0, runs)
    answers = consuming.talk.heard()
    assert len(answers) == 3
    values = [
        record.value
        for answer in answers
        if isinstance(answer, Deliver)
        for each in answer.runs
        for record in iterate_run(each.run)
    ]
    assert values == [b"%d" % number for number in range(2_000)]


def test_a_run_that_is_larger_than_a_frame_is_cut_between_records() -> None:
    consuming = Consuming(ScriptedBroker(BatchLimits(max_record_bytes=1_000, max_batch_bytes=2_000)))
    values = [bytes([number]) * 900 for number in range(7)]
    small, large = leased(b"small"), leased(*values, lease_id=4)
    consuming.deliver(0, [small, large])
    answers = [each for each in consuming.talk.heard() if isinstance(each, Deliver)]
    runs = [each for answer in answers for each in answer.runs]
    assert [record.value for each in runs for record in iterate_run(each.run)] == [b"small", *values]
    assert [record.offset for each in runs[1:] for record in iterate_run(each.run)] == list(range(7))
    assert all(len(each.run.body) <= 2_000 for each in runs)
    assert {each.lease_id for each in runs[1:]} == {4}


@pytest.mark.parametrize("action", ["ack", "return", "extend"])
def test_settle_request_is_forwarded_to_the_broker(action: str) -> None:
    consuming = Consuming()
    request = core.Settle(5, 1, action, 60_000, [(8, 0, 4), (9, 7, 7)], "", correlation=3)
    assert consuming.talk.say(request) == []
    asked = consuming.broker.calls("settle")[0]
    assert asked.arguments == (1, action, 60_000, [(8, 0, 4), (9, 7, 7)], "", ())
    give(asked.promise, Settled(5, [(7, 7)]))
    assert consuming.talk.heard() == [Ok(3, [5, [[7, 7]]], OK)]


def test_cancelling_returns_the_leases_and_frees_the_tag() -> None:
    consuming = Consuming()
    assert consuming.talk.say(core.Cancel(5, correlation=3)) == []
    assert consuming.attachment.detached == 1
    give(consuming.broker.calls("detach")[0].promise, None)
    assert consuming.talk.heard() == [Ok(3, [], OK)]
    consuming.deliver(0, [leased(b"late")])
    consuming.gone(NotFound("late"))
    assert consuming.talk.heard() == []
    assert errors(consuming.talk.say(core.Cancel(5, correlation=4))) == [(4, "not_found")]
    assert consuming.talk.say(core.Consume(5, "jobs", "", 1, 0, correlation=5)) == [Ok(5, [], OK)]


def test_a_tag_cannot_be_used_twice_at_a_time() -> None:
    consuming = Consuming()
    assert errors(consuming.talk.say(core.Consume(5, "other", "", 1, 0, correlation=3))) == [(3, "bad_request")]
    assert len(consuming.broker.calls("attach")) == 1


def test_consumers_and_prefetch_are_limited() -> None:
    consuming = Consuming(consumers_max=2, prefetch_records_max=10)
    talk = consuming.talk
    assert errors(talk.say(core.Consume(6, "jobs", "", 11, 0, correlation=3))) == [(3, "bad_request")]
    assert errors(talk.say(core.Consume(6, "jobs", "", 10, 0, correlation=4))) == []
    assert errors(talk.say(core.Consume(7, "jobs", "", 10, 0, correlation=5))) == [(5, "limit_reached")]


def test_a_refused_consumer_leaves_its_tag_free() -> None:
    talk = Talk()
    talk.broker.answers = {"attach": NotFound("no such queue")}
    for correlation in (2, 3):
        assert errors(talk.say(core.Consume(5, "jobs", "", 1, 0, correlation=correlation))) == [
            (correlation, "not_found")
        ]
    assert errors(talk.say(core.Settle(5, 0, "ack", 0, [(1, 0, 0)], correlation=4))) == [(4, "not_found")]


def test_consumer_cancelled_during_attach_is_detached() -> None:
    talk = Talk()
    attachment = ScriptedAttachment(talk.broker)
    assert talk.say(core.Consume(5, "jobs", "", 1, 0, correlation=2)) == []
    assert errors(talk.say(core.Settle(5, 0, "ack", 0, [(1, 0, 0)], correlation=3))) == [(3, "not_found")]
    assert talk.say(core.Cancel(5, correlation=4)) == [Ok(4, [], OK)]
    give(talk.broker.calls("attach")[0].promise, attachment)
    assert attachment.detached == 1
    assert talk.heard() == [Ok(2, [], OK)]


def test_disconnect_during_attach_detaches_the_consumer() -> None:
    talk = Talk()
    attachment = ScriptedAttachment(talk.broker)
    talk.say(core.Consume(5, "jobs", "", 1, 0, correlation=2))
    talk.session.close()
    asked = talk.broker.calls("attach")[0]
    assert asked.promise.abandoned
    give(asked.promise, attachment)
    assert attachment.detached == 1
    assert talk.heard() == []


def test_closing_twice_detaches_once() -> None:
    consuming = Consuming()
    consuming.talk.session.close()
    consuming.talk.session.close()
    assert consuming.attachment.detached == 1
    consuming.deliver(0, [leased(b"late")])
    assert consuming.talk.heard() == []


def test_client_is_notified_when_the_broker_ends_a_consumer() -> None:
    consuming = Consuming()
    consuming.gone(NotFound("queue jobs was deleted"))
    assert consuming.talk.heard() == [ConsumerGone(5, "not_found", "queue jobs was deleted")]
    assert errors(consuming.talk.say(core.Cancel(5, correlation=3))) == [(3, "not_found")]


def test_a_client_that_does_not_read_pauses_its_consumers() -> None:
    consuming = Consuming(outbox_bytes_high=100_000, outbox_bytes_low=50_000)
    attachment = consuming.attachment
    for _ in range(5):
        consuming.deliver(0, [leased(bytes(30_000))])
    assert (attachment.paused, attachment.resumed) == (1, 0)
    assert consuming.talk.session.reading_paused
    second = ScriptedAttachment(consuming.broker)
    consuming.broker.answers["attach"] = second
    assert len(consuming.talk.heard()) == 5
    assert (attachment.paused, attachment.resumed) == (1, 1)
    assert not consuming.talk.session.reading_paused


def test_a_consumer_that_attaches_while_the_client_does_not_read_starts_paused() -> None:
    consuming = Consuming(outbox_bytes_high=100_000, outbox_bytes_low=50_000)
    second = ScriptedAttachment(consuming.broker)
    del consuming.broker.answers["attach"]
    consuming.talk.say(core.Consume(6, "jobs", "", 1, 0, correlation=3))
    consuming.deliver(0, [leased(bytes(120_000))])
    give(consuming.broker.calls("attach")[1].promise, second)
    assert (second.paused, second.resumed) == (1, 0)
    consuming.talk.heard()
    assert (second.paused, second.resumed) == (1, 1)


def test_delivery_encoding_error_closes_the_connection() -> None:
    consuming = Consuming()
    broken = Delivered("x" * 100_000, 1, RecordRun(0, 0, False, 0, 1, b"\x0c\0\0\0\x01\x01\0"))  # type: ignore[arg-type]
    consuming.deliver(0, [broken])
    (answer,) = consuming.talk.heard()
    assert isinstance(answer, Failed)
    assert answer.code == "internal"
    assert consuming.attachment.detached == 1


def test_claims_before_attach_count_toward_the_pending_request_limit() -> None:
    talk = Talk(requests_pending_max=10)
    talk.say(core.Consume(5, "jobs", "", 10, 0, correlation=2))
    claims = [Claim(5, 0, [(0, 9)], 0, 10, True, correlation=number) for number in range(3, 103)]
    assert talk.say(*claims) == []
    assert talk.session.reading_paused
    assert talk.session.has_requests, "the remaining requests are buffered"
    give(talk.broker.calls("attach")[0].promise, NotFound("there is no such queue"))
    talk.session.proceed()
    assert [correlation for correlation, _ in errors(talk.heard())] == list(range(2, 103))
