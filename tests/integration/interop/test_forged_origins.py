"""What one protocol says about a message's origin cannot be forged through another."""

import json
from base64 import b64encode
from contextlib import closing
from http.client import HTTPConnection
from uuid import uuid4

import pika
import pytest
import redis
from confluent_kafka import KafkaError, Producer

import plait
from plait.wire.amqp.properties import encode_properties
from tests.integration.auth.logins import ADMIN, password_flags
from tests.integration.kafka.broker import running_broker

PASSWORD = ADMIN["password"]
LISTENERS = [f"--{name}=127.0.0.1:0" for name in ("amqp", "redis", "http")]
DEAD = {"plait.dead-letter.reason": b"rejected"}


def user_id(name):
    return {"amqp.properties": encode_properties({"user_id": name})}


FORGED = [
    user_id(b"boss"),
    {"sqs.sender": b"boss"},
    {"sqs.id": b"an id"},
    {"plait.exchange": b"payments"},
    DEAD | {"plait.dead-letter.queue": b"payroll"},
    DEAD | {"plait.dead-letter.queue": b"payroll", "plait.dead-letter.partition": b"1"},
    DEAD | {"plait.dead-letter.queue": b"open.a", "plait.dead-letter.earlier": b"rejected payroll 0 0 0 0"},
]
TRUE = [
    user_id(b"intern"),
    {"sqs.sender": b"intern"},
    {"plait.exchange": b"open.events"},
    DEAD | {"plait.dead-letter.queue": b"open.a"},
    {"amqp.properties": b"\xff", "note": b"sqs.sender"},
]


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    folder = tmp_path_factory.mktemp("origins")
    with running_broker(folder, *password_flags(folder), *LISTENERS) as node:
        with node.native(**ADMIN) as admin:
            admin.create_user("intern", PASSWORD)
            admin.put_user("forwarder", password=PASSWORD, tags=["impersonator"])
            for user in ("intern", "forwarder"):
                admin.grant(user, read="open.*", write=["open.*", "amq.direct"], configure="open.*")
        yield node


@pytest.fixture(scope="module")
def intern(broker):
    with broker.native(user="intern", password=PASSWORD) as client:
        yield client


@pytest.fixture
def queue(intern):
    return intern.queue(f"open.{uuid4().hex}")


@pytest.mark.parametrize("headers", FORGED)
def test_the_sdk_needs_the_impersonator_tag(broker, queue, headers):
    for value in (b"small", bytes(2_000)):
        with pytest.raises(plait.PermissionDenied, match="tag impersonator"):
            queue.publish(value, headers=headers)
    assert queue.backlog().records == 0
    with broker.native(user="forwarder", password=PASSWORD) as forwarder:
        forwarder.queue(queue.name).publish(b"forwarded", headers=headers)


def test_true_origins_are_stored(queue):
    for headers in TRUE:
        queue.publish(b"true", headers=headers)
    assert [dict(message.headers) for message in queue.peek()] == TRUE


def test_a_later_header_does_not_hide_a_forged_one(queue):
    with pytest.raises(plait.PermissionDenied):
        queue.publish(b"twice", headers=[("sqs.sender", b"boss"), ("sqs.sender", b"intern")])


def test_a_publish_to_an_exchange_is_checked(intern):
    with pytest.raises(plait.PermissionDenied, match="publish as 'boss'"):
        intern.exchange("amq.direct").publish(b"routed", headers=user_id(b"boss"))


@pytest.mark.parametrize(("compression", "honest"), [("none", 0), ("gzip", 12_000)])
def test_a_kafka_batch_is_refused_for_one_record(broker, intern, compression, honest):
    topic = intern.topic(f"open.{compression}")
    login = {"sasl.mechanism": "PLAIN", "sasl.username": "intern", "sasl.password": PASSWORD}
    batching = {"compression.type": compression, "batch.num.messages": 20_000, "linger.ms": 10_000}
    producer = Producer(
        {"bootstrap.servers": broker.bootstrap, "security.protocol": "SASL_PLAINTEXT", **login, **batching}
    )
    errors = []
    for _ in range(honest):
        producer.produce(topic.name, b"honest")
    producer.produce(
        topic.name, b"forged", headers=user_id(b"boss"), on_delivery=lambda error, _: errors.append(error)
    )
    assert producer.flush(60) == 0
    assert [error.code() for error in errors] == [KafkaError.TOPIC_AUTHORIZATION_FAILED]


def test_the_http_api_is_checked(broker, queue):
    login = b64encode(f"intern:{PASSWORD}".encode()).decode()
    headers = {"Authorization": f"Basic {login}", "Content-Type": "application/json"}
    body = json.dumps({"value": "forged", "headers": {"sqs.sender": "boss"}})
    for path in (f"queues/{queue.name}", "exchanges/amq.direct"):
        with closing(HTTPConnection(broker.http, timeout=60)) as connection:
            connection.request("POST", f"/api/v1/{path}/messages", body, headers)
            response = connection.getresponse()
            assert (response.status, b"publish as 'boss'" in response.read()) == (403, True)


def test_amqp_and_redis_clients_cannot_write_the_headers(broker, intern):
    topic = intern.topic("open.others")
    forged = {name: value for headers in FORGED for name, value in headers.items()}
    with redis.Redis(*broker.ready["redis"].split(":"), username="intern", password=PASSWORD) as client:
        client.xadd(topic.name, forged)
    with pika.BlockingConnection(
        pika.URLParameters(f"amqp://admin:{PASSWORD}@{broker.ready['amqp']}")
    ) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.basic_publish("", topic.name, b"", pika.BasicProperties(headers=forged))
    with topic.subscribe("check", from_="beginning") as reader:
        for message in (next(reader), next(reader)):
            assert not forged.items() & message.headers.items()
