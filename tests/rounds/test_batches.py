"""The items of a batch share their rounds, in SQS's batch actions, Kafka's administration and AMQP."""

import re

from pamqp.commands import Basic, Channel, Exchange, Queue, Tx

from gateways.kafka.schemas.acls import CREATE_ACLS, DELETE_ACLS
from gateways.kafka.schemas.classic_groups import DELETE_GROUPS, DESCRIBE_GROUPS
from gateways.kafka.schemas.client_quotas import ALTER_CLIENT_QUOTAS
from gateways.kafka.schemas.configs import INCREMENTAL_ALTER_CONFIGS
from gateways.kafka.schemas.list_offsets import DELETE_RECORDS
from gateways.kafka.schemas.offsets import OFFSET_COMMIT, OFFSET_DELETE, OFFSET_FETCH
from gateways.kafka.schemas.scram_credentials import ALTER_USER_SCRAM_CREDENTIALS
from gateways.kafka.schemas.topic_admin import CREATE_PARTITIONS, CREATE_TOPICS, DELETE_TOPICS
from tests.integration.zones.cluster import in_zones
from tests.rounds.timing import Meter

NAMES = [f"name-{number}" for number in range(20)]
SQS_IDS = [str(number) for number in range(10)]
AMQP_ROUNDS_EACH = {
    "exchange.declare": 2,
    "queue.declare": 3.5,
    "queue.declare again": 0.5,
    "queue.bind": 2,
    "exchange.bind": 2,
    "basic.consume": 0.5,
    "basic.cancel": 1.5,
    "queue.purge": 2.5,
    "queue.delete": 2,
    "exchange.delete": 2,
}
"""These do not share rounds: an error closes the channel, and the methods after it must then have no effect."""


@in_zones(round_trip_s=0, sync_s=0)
async def test_sqs_batches(zones):
    meter = Meter(zones)
    for name, attributes in (("plain", {}), ("ordered.fifo", {"FifoQueue": "true"})):
        url = (await (await zones.sqs(1)).call("CreateQueue", QueueName=name, Attributes=attributes))["QueueUrl"]
        await zones.settle()
        sqs = await zones.sqs(zones.leader(name))

        async def batch(action, entries, sqs=sqs, url=url, name=name):
            with meter.counting(f"{action} on {name}"):
                response = await sqs.call(action, QueueUrl=url, Entries=entries)
            assert len(response["Successful"]) == len(SQS_IDS)

        entries = [{"Id": each, "MessageBody": each, "MessageGroupId": each} for each in SQS_IDS]
        if attributes:
            entries = [entry | {"MessageDeduplicationId": entry["Id"]} for entry in entries]
        await batch("SendMessageBatch", entries)
        handles = []
        while len(handles) < len(SQS_IDS):
            received = await sqs.call("ReceiveMessage", QueueUrl=url, WaitTimeSeconds=5)  # a lease for each
            handles += [message["ReceiptHandle"] for message in received["Messages"]]
        entries = [{"Id": each, "ReceiptHandle": handle} for each, handle in zip(SQS_IDS, handles, strict=True)]
        await batch(
            "ChangeMessageVisibilityBatch", [e | {"VisibilityTimeout": 60 + int(e["Id"])} for e in entries]
        )
        await batch("DeleteMessageBatch", entries)
    meter.check()


def _error_codes(response):
    return set(re.findall(r"error_code': (-?\d+)", repr(response)))


@in_zones(round_trip_s=0, sync_s=0, authentication=True)
async def test_kafka_administration(zones):
    meter = Meter(zones)
    node_id = zones.catalogue_leader()
    kafka = await zones.kafka(node_id)

    async def call(api, version, **fields):
        with meter.counting(api.name):
            response = await kafka.call(api, version, **fields)
        assert _error_codes(response) == {"0"}, api.name
        await zones.settle()

    topics = [{"name": name, "num_partitions": 1, "replication_factor": -1} for name in NAMES]
    await call(CREATE_TOPICS, 7, topics=topics)
    configs = [{"name": "retention.ms", "value": "100000"}]
    resources = [{"resource_type": 2, "resource_name": name, "configs": configs} for name in NAMES]
    await call(INCREMENTAL_ALTER_CONFIGS, 1, resources=resources)

    client = await zones.sdk(node_id)
    for name in NAMES:
        await (await client.topic(name)).publish(b"m")
    groups = [zones.name_coordinated_by(node_id, name) for name in NAMES]
    first_partitions = [{"name": name, "partitions": [{"committed_offset": 1}]} for name in NAMES]
    for group in groups:
        await call(OFFSET_COMMIT, 8, group_id=group, topics=first_partitions)
    await call(OFFSET_FETCH, 8, groups=[{"group_id": group, "topics": None} for group in groups])
    await call(DESCRIBE_GROUPS, 5, groups=groups)
    await call(OFFSET_DELETE, 0, group_id=groups[0], topics=[{"name": name, "partitions": [{}]} for name in NAMES])
    await call(DELETE_GROUPS, 2, groups_names=groups[1:])
    led = [{"name": name, "partitions": [{"offset": 1}]} for name in NAMES if zones.leader(name) == node_id]
    await call(DELETE_RECORDS, 2, topics=led, timeout_ms=30_000)
    more = [{"name": name, "count": 2, "assignments": None} for name in NAMES]
    await call(CREATE_PARTITIONS, 3, topics=more, timeout_ms=30_000)

    credential = {"mechanism": 1, "iterations": 4_096, "salt": b"salt", "salted_password": bytes(32)}
    await call(ALTER_USER_SCRAM_CREDENTIALS, 0, upsertions=[credential | {"name": name} for name in NAMES])
    read_topic = {"resource_type": 2, "host": "*", "operation": 3, "permission_type": 3}
    acls = [read_topic | {"resource_name": name, "principal": "User:name-0"} for name in NAMES]
    await call(CREATE_ACLS, 3, creations=acls)
    anything = {"resource_type_filter": 1, "pattern_type_filter": 1, "operation": 1, "permission_type": 1}
    any_user = {"principal_filter": None, "host_filter": None}
    await call(DELETE_ACLS, 3, filters=[anything | any_user | {"resource_name_filter": name} for name in NAMES])
    rate = [{"key": "producer_byte_rate", "value": 1e6}]
    quotas = [{"entity": [{"entity_type": "user", "entity_name": name}], "ops": rate} for name in NAMES]
    await call(ALTER_CLIENT_QUOTAS, 1, entries=quotas)
    await call(DELETE_TOPICS, 5, topic_names=NAMES, timeout_ms=30_000)
    # These also wait for the new partitions' elections. Before a resize, the partitions confirm it twice.
    meter.check({"CreateTopics": 5, "CreatePartitions": 9})


@in_zones(round_trip_s=0, sync_s=0)
async def test_amqp_methods_without_replies(zones):
    meter = Meter(zones)
    amqp = await zones.amqp(zones.catalogue_leader())
    for title, method in {
        "exchange.declare": lambda name: Exchange.Declare(exchange=name, durable=True, nowait=True),
        "queue.declare": lambda name: Queue.Declare(queue=name, durable=True, nowait=True),
        "queue.declare again": lambda name: Queue.Declare(queue=name, durable=True, nowait=True),
        "queue.bind": lambda name: Queue.Bind(queue=name, exchange=name, nowait=True),
        "exchange.bind": lambda name: Exchange.Bind(destination=name, source="amq.fanout", nowait=True),
        "basic.consume": lambda name: Basic.Consume(queue=name, consumer_tag=name, nowait=True),
        "basic.cancel": lambda name: Basic.Cancel(consumer_tag=name, nowait=True),
        "queue.purge": lambda name: Queue.Purge(queue=name, nowait=True),
        "queue.delete": lambda name: Queue.Delete(queue=name, nowait=True),
        "exchange.delete": lambda name: Exchange.Delete(exchange=name, nowait=True),
    }.items():
        with meter.counting(title):
            for name in NAMES:
                await amqp.send(method(name))
            await amqp.call(Basic.Qos())  # its reply follows all of them
        await zones.settle()
    meter.check({title: count * len(NAMES) + 1 for title, count in AMQP_ROUNDS_EACH.items()})


@in_zones(round_trip_s=0, sync_s=0)
async def test_amqp_transactions(zones):
    meter = Meter(zones)
    await (await zones.amqp(1)).call(Queue.Declare(queue="jobs", durable=True))
    await zones.settle()
    amqp = await zones.amqp(zones.leader("jobs"))
    await amqp.call(Channel.Close(200, "", 0, 0))  # a channel in confirm mode cannot have transactions
    await amqp.call(Channel.Open())
    await amqp.call(Tx.Select())
    with meter.counting("publishes"):
        for _ in NAMES:
            await amqp.publish("jobs")
        await amqp.call(Tx.Commit())
    await amqp.call(Basic.Consume(queue="jobs"))
    tags = [(await amqp.delivery()).tag for _ in NAMES]
    with meter.counting("publishes and acks"):
        for tag in tags:
            await amqp.publish("jobs")
            await amqp.send(Basic.Ack(tag))
        await amqp.call(Tx.Commit())
    meter.check()
