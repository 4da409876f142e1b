"""Text, JSON, timedelta and declarations through the SDK, against a real broker."""

import subprocess
import sys
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from functools import partial
from itertools import product
from typing import Annotated
from uuid import UUID

import msgspec
import pydantic
import pytest

import plait
from plait.client.messages.values import encode_value


@dataclass
class Order:
    number: int
    price: float | None = None


class OrderStruct(msgspec.Struct):
    number: int


class OrderModel(pydantic.BaseModel):
    number: int = pydantic.Field(alias="orderNumber", gt=0)
    price: float | None = None


@pytest.fixture
def client(plait_broker):
    with plait_broker.connect_blocking() as client:
        yield client


@pytest.mark.parametrize("value", [{"a": [1, None]}, [], Order(7), OrderStruct(7), OrderModel(orderNumber=7)])
async def test_json_values_round_trip_through_every_publish_method(plait_broker, value):
    async with plait_broker.connect() as client:
        queue = await client.queue("orders")
        await queue.publish(value)
        await queue.publish_many([value, plait.Message(value, key="k")])
        await queue.publish_many(iter([value]))
        async with queue.producer() as producer:
            await producer.send(value)
        async with client.transaction("one") as transaction:
            await transaction.publish(queue, value, key="k")
        async with queue.consume() as consumer:
            messages = [*await queue.peek(), await anext(consumer)]
        assert [(each.json(type(value)), each.content_type) for each in messages] == [
            (value, "application/json")
        ] * 7


def test_text_is_sent_as_utf8_and_matches_filters(client):
    queue, topic = client.queue("orders"), client.topic("events")
    for each in (queue, topic):
        each.publish("other")
        each.publish("grüße", key="é", headers={"city": "Köln"})
    (peeked,) = queue.peek(header=("city", "Köln"))
    (read,) = topic.read(to_end=True, filter=plait.Filter({"city": "Köln"}))
    for message in (peeked, read):
        assert (message.text, message.key, message.content_type) == ("grüße", "é".encode(), "")


def test_content_type_can_be_overridden(client):
    queue = client.queue("orders")
    queue.publish({}, content_type="a/b")
    queue.publish({}, headers=iter([("Content-Type", "a/b")]))
    queue.publish(b"", headers={"content-type": "c/d"}, content_type="a/b")
    assert [(each.content_type, len(each.header_items)) for each in queue.peek()] == [("a/b", 1)] * 3


def test_nested_values_round_trip(client):
    queue, model = client.queue("orders"), OrderModel(orderNumber=1)
    queue.publish({"at": datetime(2026, 1, 2, tzinfo=UTC), "id": UUID(int=1), "sum": Decimal("0.10")})
    queue.publish([model])
    plain, models = queue.peek()
    assert plain.json() == {"at": "2026-01-02T00:00:00Z", "id": str(UUID(int=1)), "sum": "0.10"}
    assert models.json(list[OrderModel]) == [model]


@pytest.mark.parametrize(
    ("value", "into", "told"),
    [
        ("{", dict, "not valid JSON"),
        (b'"\xff"', str, "not valid JSON"),
        ({"number": "7"}, Order, r"JSON does not match Order: .*\$.number"),
        ({"orderNumber": 0}, OrderModel, "greater than 0"),
        ([{"orderNumber": 0}], list[OrderModel], "greater than 0"),
    ],
)
def test_json_is_validated(client, value, into, told):
    queue = client.queue("orders")
    queue.publish(value)
    (message,) = queue.peek()
    with pytest.raises(ValueError, match=told):
        message.json(into)


@pytest.mark.parametrize(
    ("message", "error", "told"),
    [
        (7, TypeError, "got int"),
        (None, TypeError, "got NoneType"),
        (Order, TypeError, "got type"),
        ({"a": object()}, TypeError, "contains a value of type object"),
        ({"a": [float("nan")]}, ValueError, "contains nan"),
        (Order(1, float("inf")), ValueError, "contains inf"),
        (OrderModel(orderNumber=1, price=float("nan")), ValueError, "contains nan"),
        ("\ud800", ValueError, "lone surrogate"),
        ({"a": "\ud800"}, ValueError, "lone surrogate"),
        (plait.Message("", key="\ud800"), ValueError, "key contains"),
        (plait.Message("", headers={"a": "\ud800"}), ValueError, "header 'a' contains"),
        (plait.Message("", timestamp_ms=-5), ValueError, "timestamp"),
        (plait.Message("", priority=10), plait.BadRequest, "priority"),
        (plait.Message("", headers={"plait.delay": "soon"}), plait.BadRequest, "plait.delay"),
        pytest.param(bytes(101), plait.RecordTooLarge, "101 bytes", id="large"),
    ],
)
def test_one_invalid_message_stops_the_whole_list(client, message, error, told):
    queue = client.queue("orders", max_record_bytes=100)
    with pytest.raises(error, match=told):
        queue.publish_many([b"first", message])
    queue.publish_many([bytes(100)])
    assert queue.backlog().records == 1


@pytest.mark.parametrize("kind", ["queue", "topic"])
def test_invalid_number_fails_only_its_own_message(client, kind):
    destination = getattr(client, kind)("orders", partitions=1)
    for name, number in product(("timestamp_ms", "partition"), (-5, 2**63, 0.0, "0")):
        refused = partial(pytest.raises, (TypeError, ValueError, plait.NotFound), match=name.removesuffix("_ms"))
        with refused():
            destination.publish(b"bad", **{name: number})
        with refused(), destination.producer() as producer:
            producer.send(b"bad", **{name: number})
        with refused(), client.transaction("orders") as transaction:
            transaction.publish(destination, b"bad", **{name: number})
    assert destination.publish(b"good").offset == 0


def test_publish_many_sees_a_raised_record_limit(client):
    queue = client.queue("orders", max_record_bytes=100)
    client.change("orders", max_record_bytes=200)
    assert queue.publish_many([bytes(200)]) == 1


@pytest.mark.parametrize("value", ["abc", b"abc", {"a": 1}, OrderModel(orderNumber=1), plait.Message("a")])
def test_publish_many_refuses_a_single_value(client, value):
    with pytest.raises(TypeError, match="takes a list of messages"):
        client.queue("orders").publish_many(value)


def test_json_does_not_import_pydantic():
    encode = "plait.client.messages.values.encode_value({})"
    code = f"import plait.blocking, sys; {encode}; sys.exit('pydantic' in sys.modules)"
    subprocess.run([sys.executable, "-c", code], check=True)


async def test_durations_accept_timedelta_and_dead_letter_accepts_a_queue(plait_broker):
    minute = timedelta(minutes=1)
    async with plait_broker.connect() as client:
        dead = await client.queue("dead")
        queue = await client.queue("orders", lease_ms=minute, dead_letter=dead)
        assert (queue.settings["lease_ms"], queue.settings["dead_letter"]) == (60_000, "dead")
        async with queue.producer(linger_ms=minute, deadline_s=minute) as producer:
            await producer.send("one", ttl_s=minute)
        async with queue.consume(lease_s=minute) as consumer:
            message = await anext(consumer)
            assert message.delivery.ttl_ms == 60_000
            await message.extend(minute)
            assert not await queue.pending(idle_s=minute)
            await message.nack(minute)
        assert [each.state for each in await queue.peek()] == ["delayed"]
        topic = await client.topic("events")
        async with client.transaction("one", timeout_s=minute) as transaction:
            await transaction.publish(topic, "one")
        durations = {"auto_commit_s": minute, "session_s": minute, "handover_s": minute}
        for options in ({"group": True, **durations}, {"shared": True, "lease_s": minute, "dead_letter": dead}):
            async with topic.subscribe("billing", **options) as subscription:
                assert (await anext(subscription)).text == "one"
        with pytest.raises(plait.SettingInvalid, match="max_deliveries does not take a timedelta"):
            await queue.change(max_deliveries=minute)


def test_declaring_compares_only_the_settings_named(client):
    dead = client.queue("dead")
    client.queue("orders", lease_ms=5_000, dead_letter=dead).change(paused=True, max_backlog_records=9)
    client.resize("orders", partitions=2)
    assert client.queue("orders", lease_ms=5_000).describe().settings["paused"]
    client.topic("events", partitions=2).change(retention_ms=timedelta(hours=1))
    assert client.topic("events", partitions=2).describe().settings["retention_ms"] == 3_600_000
    client.topic("events").create_subscription("billing", max_deliveries=3, dead_letter=dead)
    client.topic("events").create_subscription("billing", max_deliveries=3)
    with pytest.raises(plait.AlreadyExists, match=r"settings: lease_ms is 5000, not 30000; .*plait queue set"):
        client.queue("orders", lease_ms=30_000)
    with pytest.raises(plait.AlreadyExists, match=r"partitions is 2, not 1; .*plait topic resize"):
        client.topic("events", partitions=1)


class Birthday(pydantic.Secret[int]):
    def _display(self):
        return "hidden"


def holding(annotation, value):
    return pydantic.create_model("Holder", field=(annotation, ...))(field=value)


@pytest.mark.parametrize(
    "model",
    [
        holding(pydantic.SecretStr, "x"),
        holding(pydantic.SecretBytes, b"x"),
        holding(pydantic.Secret[int], 7),
        holding(pydantic.Secret[int], 0),
        holding(Birthday, 7),
        holding(object, pydantic.SecretStr("x")),
        holding(frozenset[pydantic.SecretStr], {"x"}),
        holding(dict[pydantic.SecretStr, int], {"x": 1}),
        holding(Iterable[pydantic.SecretStr], ["x"]),
        holding(object, [{"a": holding(pydantic.SecretStr | None, "x")}]),
        holding(deque[float], [float("nan")]),
    ],
    ids=lambda model: str(type(model).model_fields["field"].annotation),
)
def test_value_that_would_arrive_as_a_placeholder_is_refused(model):
    with pytest.raises(ValueError, match="value contains"):
        encode_value({"nested": [model]})


def test_revealed_secret_and_literal_stars_are_sent(client):
    class Account(pydantic.BaseModel):
        password: Annotated[
            pydantic.SecretStr, pydantic.PlainSerializer(pydantic.SecretStr.get_secret_value, when_used="json")
        ]
        pin: pydantic.SecretStr

    queue = client.queue("accounts")
    queue.publish_many([Account(password="horse", pin=""), holding(str, "*" * 10)])
    account, stars = queue.receive(max_messages=2)
    assert account.json(Account) == Account(password="horse", pin="")
    assert stars.json() == {"field": "*" * 10}


def test_option_replaces_a_header_of_the_same_name(client):
    queue = client.queue("orders")
    queue.publish("", headers={"plait.group": "copied"}, group="given")
    assert [message.delivery.group for message in queue.receive()] == ["given"]
    with pytest.raises(plait.BadRequest, match="dedup_id is empty"):
        queue.publish("", dedup_id="")


def test_blocking_producer_copies_values(client):
    topic, value = client.topic("events"), {"number": 1}
    with topic.producer() as producer:
        producer.send(value)
        value["number"] = 2
    assert [each.json() for each in topic.read(to_end=True)] == [{"number": 1}]


def test_cli_fails_if_a_topic_cannot_delay(client, plait_broker):
    client.topic("events")
    where = ["--server", plait_broker.address, "--namespace", plait_broker.namespace]
    command = [sys.executable, "-m", "plait", "publish", "events", "one", "--delay", "1m", *where]
    finished = subprocess.run(command, capture_output=True, text=True)
    assert finished.returncode == 1, finished.stderr
    assert "is a topic, which cannot honour plait.delay" in finished.stderr
