"""Native sessions: the handshake, fatal and non-fatal errors, flow control and namespaces."""

from __future__ import annotations

import pytest

from plait.wire.batch import BatchLimits
from plait.wire.errors import InternalError, NotFound, Overloaded, Unavailable
from plait.wire.native.declaration import Request
from plait.wire.native.frames import encode_frame
from plait.wire.native.requests import core
from plait.wire.native.responses import Failed, Ok, Welcome
from tests.unit.gateways.native.scripted import (
    Asked,
    Fetched,
    Located,
    Published,
    ScriptedBroker,
    Talk,
    batch,
    errors,
    frame,
    give,
    queue_info,
)

QUEUE_FIELDS = {"kind": "queue", "id": 1, "partitions": 0, "partitions_detail": []}

# handshake


def test_welcome_has_broker_identity_and_limits() -> None:
    talk = Talk(hello=False)
    assert talk.say(core.Hello(1, 5, correlation=9)) == [
        Welcome(
            9,
            1,
            "cluster",
            1,
            7,
            {
                "max_frame_bytes": talk.session.max_frame_bytes,
                "max_record_bytes": talk.broker.limits.max_record_bytes,
                "max_batch_bytes": talk.broker.limits.max_batch_bytes,
                "features": [
                    "seen",
                    "pinned",
                    "nearest",
                    "wait",
                    "seek",
                    "id",
                    "pages",
                    "error",
                    "flow",
                    "end_poll",
                    "receive",
                    "available",
                    "definitions",
                    "attempt",
                    "identity",
                    "cuts",
                    "sha512",
                    "declarations",
                    "mirror",
                    "compare",
                    "lag",
                    "postpone",
                    "workers",
                    "keep",
                    "jobs",
                ],
            },
        )
    ]
    assert talk.session.established


@pytest.mark.parametrize(
    ("request_", "code"),
    [
        (core.Hello(2, 9, correlation=1), "unsupported_version"),
        (core.Hello(0, 0, correlation=1), "unsupported_version"),
        (core.Hello(2, 1, correlation=1), "unsupported_version"),
        (core.Hello(namespace="a.b", correlation=1), "name_invalid"),
        (core.Hello(namespace="x" * 41, correlation=1), "name_invalid"),
        (core.Hello(namespace="plait", correlation=1), "name_invalid"),
        (core.Ping(correlation=1), "bad_request"),
        (core.Describe("orders", correlation=1), "bad_request"),
    ],
)
def test_invalid_handshake_closes_the_connection(request_: Request, code: str) -> None:
    talk = Talk(hello=False)
    assert errors(talk.say(request_)) == [(0, code)]
    assert talk.session.closing
    assert talk.events[-1] == "closing"
    assert not talk.broker.asked
    assert talk.say(core.Hello(correlation=2)) == []


def test_longest_namespace_is_accepted() -> None:
    talk = Talk(hello=False)
    assert isinstance(talk.say(core.Hello(namespace="x" * 40, correlation=1))[0], Welcome)


def test_a_second_hello_changes_nothing() -> None:
    talk = Talk()
    assert errors(talk.say(core.Hello(namespace="other", correlation=2))) == [(2, "bad_request")]
    talk.say(core.Describe("orders", correlation=3))
    assert talk.broker.asked[0].arguments[0] == "orders"


# invalid requests


@pytest.mark.parametrize(
    ("head", "payload", "answer"),
    [
        ([255, 5], b"", (5, "bad_request")),
        ([4, 5], b"", (5, "bad_request")),
        (["PING", 5], b"", (5, "bad_request")),
        ([5, 5, 1], b"", (5, "bad_request")),
        ([5, 5], b"x", (5, "bad_request")),
        ([11, 5], b"", (5, "bad_request")),
        ([11, 5, 1], b"", (5, "bad_request")),
        ([11, 5, "x" * 1001], b"", (5, "bad_request")),
        ([21, 5, "orders", -2], b"x", (5, "bad_request")),
        ([21, 5, "orders", True], b"x", (5, "bad_request")),
        ([22, 5, "orders", 0, -1, 1, 1], b"", (5, "bad_request")),
        ([23, 5, "orders", 0, "middle"], b"", (5, "bad_request")),
        ([30, 5, 1, "orders", "", -1, 0], b"", (5, "bad_request")),
        ([32, 5, 1, 0, "eat", 0, []], b"", (5, "bad_request")),
        ([32, 5, 1, 0, "ack", 0, [[1, 5, 4]]], b"", (5, "bad_request")),
        ([32, 5, 1, 0, "ack", 0, [[1, 5, 5]]], b"", (5, "not_found")),
        ([33, 5, 1], b"", (5, "not_found")),
    ],
)
def test_invalid_request_gets_an_error_and_keeps_the_connection(
    head: list[object], payload: bytes, answer: tuple[int, str]
) -> None:
    talk = Talk()
    talk.session.receive(b"".join(encode_frame(head, [payload])))
    assert errors(talk.heard()) == [answer]
    assert talk.say(core.Ping(correlation=6)) == [Ok(6, [], memoryview(b""))]
    assert not talk.broker.asked


@pytest.mark.parametrize(
    "sent",
    [
        b"\0\0\0\x02\0\0",
        b"\xff\xff\xff\xff\0\0",
        b"\0\0\0\x03\0\x01\xff",
        b"\0\0\0\x03\0\x01\xa0",
        b"\0\0\0\x03\0\x05\x80",
        b"GET / HTTP/1.1\r\n\r\n",
        b"".join(encode_frame([5, 0])),
        b"".join(encode_frame([5, -1])),
        b"".join(encode_frame([5, 1 << 32])),
        b"".join(encode_frame([5, "1"])),
        b"".join(encode_frame([5])),
        b"".join(encode_frame([])),
    ],
)
def test_invalid_frame_closes_the_connection(sent: bytes) -> None:
    talk = Talk()
    talk.session.receive(sent + frame(core.Describe("orders", correlation=3)))
    answers = talk.heard()
    assert errors(answers) == [(0, "bad_request")]
    assert isinstance(answers[0], Failed)
    assert "connection ends" in answers[0].message
    assert talk.session.closing
    assert not talk.broker.asked


def test_frame_size_limit_is_inclusive() -> None:
    limits = BatchLimits(max_record_bytes=1000, max_batch_bytes=2000)
    talk = Talk(ScriptedBroker(limits))
    most = talk.session.max_frame_bytes
    empty = len(b"".join(encode_frame([21, 5, "orders", 0])))
    at_limit = b"".join(encode_frame([21, 5, "orders", 0], [bytes(most + 4 - empty)]))
    talk.session.receive(at_limit)
    assert len(talk.broker.calls("publish")) == 1
    talk.session.receive((most + 1).to_bytes(4, "big"))
    (answer,) = talk.heard()
    assert isinstance(answer, Failed)
    assert answer.code == "bad_request"
    assert str(most) in answer.message
    assert "max_frame_bytes" in answer.message


def test_frames_may_arrive_byte_by_byte() -> None:
    talk = Talk(hello=False)
    talk.broker.answers = {"describe": queue_info("orders")}
    sent = (
        frame(core.Hello(correlation=1))
        + frame(core.Ping(correlation=2))
        + frame(core.Describe("orders", correlation=3))
    )
    answers = []
    for at in range(len(sent)):
        talk.session.receive(sent[at : at + 1])
        answers += talk.heard()
    assert [each.correlation for each in answers if isinstance(each, Ok | Welcome)] == [1, 2, 3]
    assert not talk.session.mid_frame
    assert talk.session.buffered_bytes == 0


def test_an_unfinished_frame_is_noticed() -> None:
    talk = Talk()
    talk.session.receive(frame(core.Ping(correlation=2))[:-1])
    assert talk.session.mid_frame
    assert talk.session.buffered_bytes == len(frame(core.Ping(correlation=2))) - 1


# broker responses


def test_responses_are_sent_in_completion_order() -> None:
    talk = Talk()
    assert (
        talk.say(
            core.Describe("a", correlation=2), core.Delete("b", correlation=3), core.NewProducer(correlation=4)
        )
        == []
    )
    describe, delete, producer = talk.broker.asked
    give(producer.promise, (17, 0))
    give(delete.promise, None)
    give(describe.promise, queue_info("a"))
    assert talk.heard() == [
        Ok(4, [17, 0], memoryview(b"")),
        Ok(3, [], memoryview(b"")),
        Ok(2, [{**QUEUE_FIELDS, "name": "a", "settings": {}}], memoryview(b"")),
    ]
    assert talk.events.count("output") == 2  # once for WELCOME, once for these


def test_errors_keep_code_message_and_details() -> None:
    talk = Talk()
    talk.broker.answers = {"describe": Overloaded("full", reason="rate", retry_after_ms=70, ranges=[(1, 2)])}
    details = {"reason": "rate", "retry_after_ms": 70, "ranges": [[1, 2]]}
    assert talk.say(core.Describe("a", correlation=2)) == [Failed(2, "overloaded", "full", details)]


def test_internal_error_is_logged_and_hidden_from_the_client() -> None:
    talk = Talk()
    defect = ValueError("secret")
    talk.broker.answers = {"describe": defect}
    (answer,) = talk.say(core.Describe("a", correlation=2))
    assert isinstance(answer, Failed)
    assert (answer.correlation, answer.code) == (2, "internal")
    assert "secret" not in answer.message
    assert talk.defects == [defect]
    assert not talk.session.closing


def test_facade_exception_closes_the_connection() -> None:
    talk = Talk()
    talk.broker.ask = lambda *_: 1 // 0  # type: ignore[assignment,method-assign]
    (answer,) = talk.say(core.Describe("a", correlation=2), core.Ping(correlation=3))
    assert isinstance(answer, Failed)
    assert (answer.correlation, answer.code) == (0, "internal")
    assert talk.session.closing
    assert isinstance(talk.defects[0], ZeroDivisionError)


def test_response_encoding_error_does_not_propagate_to_the_broker() -> None:
    talk = Talk()
    talk.say(core.Describe("a", correlation=2))
    talk.broker.asked[0].promise.resolve({"name": object()})
    assert errors(talk.heard()) == [(0, "internal")]
    assert isinstance(talk.defects[0], TypeError)


def test_long_list_is_not_truncated() -> None:
    talk = Talk()
    found = [
        {**QUEUE_FIELDS, "name": f"queue-{number}", "settings": {"retention_ms": 1000}} for number in range(5000)
    ]
    talk.broker.answers = {"names": [queue_info(each["name"], **each["settings"]) for each in found]}
    (answer,) = talk.say(core.ListNames("queue", correlation=2))
    assert isinstance(answer, Ok)
    assert answer.fields == [found]


# fetching


def test_a_fetch_gives_batches_as_the_payload() -> None:
    talk = Talk()
    one, two = batch(b"one"), batch(b"two", b"three")
    talk.broker.answers = {"fetch": Fetched(0, 3, 3, [one, two]), "locate": Located(2, 0, 3)}
    assert talk.say(core.Fetch("t", 0, 0, 1000, 50, correlation=2), core.Locate("t", 0, "end", correlation=3)) == [
        Ok(2, [0, 3, 3], memoryview(one + two)),
        Ok(3, [2, 0, 3], memoryview(b"")),
    ]
    assert talk.broker.calls("fetch")[0].arguments == ("t", 0, 0, 1000, 50, False)


def test_fetch_size_and_wait_are_capped() -> None:
    talk = Talk(fetch_bytes_max=5000, fetch_wait_ms_max=100)
    talk.say(core.Fetch("t", 0, 0, 1 << 30, 1 << 30, correlation=2))
    assert talk.broker.calls("fetch")[0].arguments == ("t", 0, 0, 5000, 100, False)


def test_batches_that_do_not_fit_into_a_frame_are_left_for_the_next_fetch() -> None:
    from plait.wire.batch import assign

    limits = BatchLimits(max_batch_bytes=1500)
    talk = Talk(ScriptedBroker(limits))
    batches = [bytearray(batch(bytes(1000))) for _ in range(3)]
    for number, each in enumerate(batches):
        assign(each, number + 10, 0)
    talk.broker.answers = {"fetch": Fetched(0, 13, 13, [bytes(each) for each in batches])}
    (answer,) = talk.say(core.Fetch("t", 0, 10, 1500, 0, correlation=2))
    assert isinstance(answer, Ok)
    assert answer.fields == [0, 13, 11]
    assert answer.payload == batches[0]


def test_long_polls_are_limited() -> None:
    talk = Talk(fetches_waiting_max=2, requests_pending_max=1)
    fetch = core.Fetch("t", 0, 0, 10, 1000, correlation=2)
    assert talk.say(fetch, fetch) == []
    assert errors(talk.say(core.Fetch("t", 0, 0, 10, 1000, correlation=3))) == [(3, "limit_reached")]
    assert not talk.session.reading_paused  # long polls do not block other requests
    give(talk.broker.asked[0].promise, Fetched(0, 0, 0, []))
    assert len(talk.heard()) == 1
    assert talk.say(fetch) == []
    assert talk.session.long_polls == 2


# pausing


def test_too_many_pending_requests_pause_reading_in_the_middle_of_a_chunk() -> None:
    talk = Talk(requests_pending_max=2)
    talk.say(*(core.Describe("a", correlation=number) for number in range(2, 9)))
    assert len(talk.broker.asked) == 3
    assert talk.session.reading_paused
    assert talk.session.has_requests
    assert not talk.session.mid_frame
    give(talk.broker.asked[0].promise, {})
    assert talk.session.reading_paused
    give(talk.broker.asked[1].promise, {})
    assert not talk.session.reading_paused
    assert talk.events[-1] == "resumed"
    talk.session.proceed()
    assert len(talk.broker.asked) == 5


def test_input_is_buffered_while_reading_is_paused() -> None:
    talk = Talk(requests_pending_max=0)
    talk.say(core.Describe("a", correlation=2))
    assert talk.say(core.Ping(correlation=3)) == []
    give(talk.broker.asked[0].promise, {})
    talk.session.proceed()
    assert [each.correlation for each in talk.heard() if isinstance(each, Ok)] == [2, 3]


def test_full_write_buffer_pauses_reading() -> None:
    talk = Talk(outbox_bytes_high=1000, outbox_bytes_low=500)
    talk.broker.answers = {"describe": queue_info("x" * 600)}
    talk.session.receive(b"".join(frame(core.Describe("a", correlation=number)) for number in range(2, 9)))
    assert len(talk.broker.asked) == 2
    assert talk.session.reading_paused
    assert len(talk.heard()) == 2
    assert not talk.session.reading_paused
    assert "resumed" in talk.events


# closing


def test_disconnect_abandons_pending_requests() -> None:
    talk = Talk()
    talk.say(
        core.Describe("a", correlation=2),
        core.Fetch("t", 0, 0, 1, 1, correlation=3),
        core.Publish("t", 0, correlation=4),
        payload=b"",
    )
    talk.session.receive(frame(core.Publish("t", 0, correlation=5), batch()))
    talk.session.close()
    assert [each.promise.abandoned for each in talk.broker.asked] == [True] * len(talk.broker.asked)
    assert talk.broker.gone_clients == ["native/1"]
    for each in talk.broker.asked:
        give(each.promise, {})
    assert talk.heard() == []
    assert talk.defects == []


def test_shutdown_completes_in_flight_publishes_first() -> None:
    talk = Talk()
    talk.session.receive(frame(core.Publish("t", 0, correlation=2), batch()))
    talk.say(core.Fetch("t", 0, 0, 1, 1, correlation=3))
    talk.session.finish(Unavailable("broker is shutting down"))
    assert talk.say(core.Ping(correlation=4)) == []
    give(talk.broker.calls("publish")[0].promise, Published())
    heard = talk.heard()
    assert [each.correlation for each in heard if isinstance(each, Ok)] == [2]
    assert errors(heard) == [(0, "unavailable")]
    assert talk.session.closing


def test_shutdown_closes_idle_sessions_immediately() -> None:
    talk = Talk()
    talk.session.finish(Unavailable("broker is shutting down"))
    assert errors(talk.heard()) == [(0, "unavailable")]
    talk.session.end(InternalError("again"))
    assert talk.heard() == []


# namespaces


def in_namespace(answers: dict[str, object]) -> Talk:
    talk = Talk(hello=False)
    talk.broker.answers = answers
    talk.say(core.Hello(namespace="tests-7", correlation=1))
    return talk


def test_namespace_is_added_to_request_names() -> None:
    talk = in_namespace({})
    talk.say(
        core.Create("queue", "a", {"dead_letter": "b", "partitions": 3}, correlation=2),
        core.Describe("a", correlation=3),
        core.Delete("a", correlation=4),
        core.Locate("a", 0, "start", correlation=5),
        core.Fetch("a", 0, 0, 1, 1, correlation=6),
        core.Commit("sub", "a", [(0, 5)], correlation=7),
        core.Committed("sub", "a", correlation=8),
        core.Subscriptions("a", correlation=9),
        core.Consume(1, "a", "", 5, 0, correlation=10),
    )
    talk.session.receive(frame(core.Publish("a", 0, correlation=11), batch()))
    named: list[Asked] = talk.broker.asked
    assert [next(word for word in each.arguments if str(word).startswith("tests-7.")) for each in named] == [
        "tests-7.a"
    ] * 5 + ["tests-7.sub"] * 2 + ["tests-7.a"] * 3
    assert named[0].arguments == ("queue", "tests-7.a", {"dead_letter": "tests-7.b", "partitions": 3}, "", False)
    assert named[5].arguments == ("tests-7.sub", "tests-7.a", [(0, 5)], -1)


def test_namespace_is_stripped_from_responses() -> None:
    description = queue_info("tests-7.a", dead_letter="tests-7.b", lease_ms=1)
    others = [queue_info("a"), queue_info("tests-70.a"), queue_info("tests-7")]
    talk = in_namespace({"describe": description, "names": [*others, description]})
    seen = {**QUEUE_FIELDS, "name": "a", "settings": {"dead_letter": "b", "lease_ms": 1}}
    assert talk.say(core.Describe("a", correlation=2), core.ListNames("", correlation=3)) == [
        Ok(2, [seen], memoryview(b"")),
        Ok(3, [[seen]], memoryview(b"")),
    ]
    assert description.name == "tests-7.a"  # the broker's own map is left alone


def test_namespace_is_stripped_from_errors() -> None:
    error = NotFound("no queue 'tests-7.a', see my-tests-7.a and tests-7. Sorry", name="tests-7.a")
    talk = in_namespace({"describe": error})
    assert talk.say(core.Describe("a", correlation=2)) == [
        Failed(2, "not_found", "no queue 'a', see my-tests-7.a and tests-7. Sorry", {"name": "a"})
    ]
