"""A quota slows only what it limits, and a throttled AMQP publisher loses nothing.

A debt here lasts a minute, or until the test lifts the quota, so a request that it delays does not complete.
"""

import time
from contextlib import closing

import amqp
import anyio
import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient

import plait
from gateways.common.quota_pause import DEFERRED_BYTES_MAX
from tests.integration.amqp.broker import running_broker, wait_until
from tests.integration.auth.logins import ADMIN, password_flags
from tests.integration.interop import test_quotas

site, tenant = test_quotas.site, test_quotas.tenant
LARGE = bytes(100_000)
BEYOND_BUFFER = 2 * DEFERRED_BYTES_MAX // len(LARGE)

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning")  # pika's blocking connection


@pytest.mark.verify
async def test_a_native_connection_consumes_while_its_publishes_wait(tenant):
    tenant.admin.queue(tenant.name)
    tenant.limit(publish_bytes_per_s=100)
    login = {"user": tenant.name, "password": "password"}
    async with plait.connect(tenant.broker.ready["native"], **login) as client, anyio.create_task_group() as tasks:
        queue = await client.queue(tenant.name)
        await queue.publish(LARGE)
        tasks.start_soon(queue.publish_many, [b"1", b"2"])
        with anyio.fail_after(30):
            async with queue.consume() as consumer:
                await (await anext(consumer)).ack()
            assert (await queue.backlog()).records == 0
            tenant.limit(publish_bytes_per_s=None)
            async with queue.consume() as consumer:
                assert [(await anext(consumer)).value for _ in range(2)] == [b"1", b"2"]


def test_other_amqp_channels_go_on_while_publishes_wait(tenant):
    queue = tenant.admin.queue(tenant.name)
    tenant.limit(publish_bytes_per_s=100)
    with tenant.amqp() as connection:
        publisher = connection.channel()
        for body in LARGE, b"1", b"2":
            publisher.basic_publish("", tenant.name, body)
        consumer = connection.channel()
        method, _, body = next(consumer.consume(tenant.name))
        consumer.basic_ack(method.delivery_tag)
        consumer.cancel()
        assert body == LARGE
        wait_until(lambda: queue.backlog().records == 0)
        tenant.limit(publish_bytes_per_s=None)
        assert [publisher.basic_get(tenant.name, auto_ack=True)[2] for _ in range(2)] == [b"1", b"2"]


def test_kafka_clients_are_slowed_only_by_their_own_quota(tenant):
    topic, throttles = tenant.admin.topic(tenant.name), []
    settings = tenant.kafka | {"throttle_cb": throttles.append}

    def produce(value, settings):
        producer = Producer(settings)
        producer.produce(tenant.name, value)
        assert producer.flush(30) == 0

    def consume(settings):
        with closing(Consumer(settings | {"group.id": "g"})) as consumer:
            consumer.assign([TopicPartition(tenant.name, 0, 0)])
            assert consumer.poll(30).value() == LARGE
            consumer.commit(asynchronous=False)

    tenant.limit(publish_bytes_per_s=100)
    produce(LARGE, tenant.kafka)
    admin = AdminClient(settings)
    assert topic.name in admin.list_topics(timeout=30).topics
    admin.poll(0)
    consume(settings)
    tenant.limit(publish_bytes_per_s=None, consume_bytes_per_s=100)
    with tenant.redis() as client:
        client.xrange(tenant.name)
    produce(b"small", settings)
    assert not any(each.throttle_time for each in throttles)


@pytest.mark.parametrize("quota", ["publish_bytes_per_s", "consume_bytes_per_s"])
def test_redis_commands_are_slowed_only_by_their_own_quota(tenant, quota):
    """Each delayed command would wait 3 s."""
    tenant.limit(**{quota: 100})
    with tenant.redis() as client:
        client.xgroup_create(tenant.name, "g", mkstream=True)
        entry = client.xadd(tenant.name, {"v": LARGE})
        client.xreadgroup("g", "c", {tenant.name: ">"})
    began_s = time.monotonic()
    for _ in range(10):
        with tenant.redis() as client:
            client.xack(tenant.name, "g", entry)
            client.xrange(tenant.name) if quota == "publish_bytes_per_s" else client.xadd(tenant.name, {"v": b""})
        assert time.monotonic() - began_s < 25


def test_sqs_requests_are_slowed_only_by_their_own_quota(tenant):
    sqs = tenant.aws("sqs")
    url = sqs.create_queue(QueueName=tenant.name)["QueueUrl"]
    tenant.limit(publish_bytes_per_s=100)
    sqs.send_message(QueueUrl=url, MessageBody="x" * len(LARGE))
    tenant.limit(consume_bytes_per_s=100)
    (message,) = sqs.receive_message(QueueUrl=url)["Messages"]
    sqs.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])
    tenant.limit(publish_bytes_per_s=None)
    sqs.send_message(QueueUrl=url, MessageBody="next")
    assert tenant.admin.queue(tenant.name).backlog().records == 1


def flood(tenant, count, **options):
    """Publish without confirms, as Celery does."""
    connection = amqp.Connection(tenant.broker.ready["amqp"], tenant.name, "password", **options)
    connection.connect()
    channel = connection.channel()
    for number in range(count):
        channel.basic_publish(amqp.Message(b"%05d" % number + LARGE), routing_key=tenant.name)
    return connection


def assert_stored_in_order(tenant, count):
    queue = tenant.admin.queue(tenant.name)
    tenant.limit(publish_bytes_per_s=None)
    wait_until(lambda: queue.backlog().records == count)
    with queue.consume() as consumer:
        for number in range(count):
            message = next(consumer)
            assert int(message.value[:5]) == number
            message.ack()


@pytest.mark.verify
def test_an_amqp_publisher_loses_nothing_beyond_the_buffer(tenant):
    queue = tenant.admin.queue(tenant.name)
    tenant.limit(publish_bytes_per_s=1_000)
    flood(tenant, BEYOND_BUFFER).collect()
    assert queue.backlog().records < BEYOND_BUFFER
    assert_stored_in_order(tenant, BEYOND_BUFFER)


@pytest.mark.verify
@pytest.mark.parametrize("ending", ["exit", "silence"])
def test_deferred_amqp_publishes_outlast_heartbeats(tenant, ending):
    """After an exit, the broker's heartbeats fail. In silence, the client's are missing."""
    tenant.admin.queue(tenant.name)
    tenant.limit(publish_bytes_per_s=1_000)
    connection = flood(tenant, 20, heartbeat=1)
    connection.channel()  # waits until the broker has read the publishes, which a reset would discard
    if ending == "exit":
        connection.collect()
    time.sleep(3.5)  # it takes time to see that nothing happens
    assert_stored_in_order(tenant, 20)
    connection.collect()


@pytest.mark.verify
def test_a_shutdown_stores_deferred_amqp_publishes(tmp_path):
    flags = ["--kafka", "127.0.0.1:0", *password_flags(tmp_path)]
    with running_broker(tmp_path, *flags) as broker, broker.native(**ADMIN) as admin:
        user = test_quotas.Tenant(broker, admin)
        admin.queue(user.name)
        user.limit(publish_bytes_per_s=1_000)
        connection = flood(user, 20)
        connection.channel()  # its response shows that the broker has read the publishes
        broker.process.terminate()
        broker.process.wait(30)
    connection.collect()
    with running_broker(tmp_path, *flags) as broker, broker.native(**ADMIN) as admin:
        assert admin.queue(user.name).backlog().records == 20
