"""Many clients burst at once into a node on a machine of 512 MiB. It slows them, stays within it, and recovers."""

import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pika
import pytest
import redis
from confluent_kafka import Producer

from tests.integration.brokers import ROOT
from tests.integration.redis.broker import running_broker

MACHINE_BYTES = 512 << 20
CLIENTS = 40
VALUES = [bytes(1 << 19)] * 30
SMALL_MACHINE = f"""
import os
real = os.sysconf
os.sysconf = lambda name: {MACHINE_BYTES} // real("SC_PAGE_SIZE") if name == "SC_PHYS_PAGES" else real(name)
"""


@pytest.fixture
def broker(tmp_path):
    (tmp_path / "sitecustomize.py").write_text(SMALL_MACHINE)
    with running_broker(
        tmp_path / "broker", "--amqp", "127.0.0.1:0", env={"PYTHONPATH": f"{ROOT}{os.pathsep}{tmp_path}"}
    ) as broker:
        with broker.native() as client:
            client.topic("burst")
        yield broker
        status = Path(f"/proc/{broker.process.pid}/status")
        if status.exists():
            assert int(status.read_text().partition("VmHWM:")[2].split()[0]) << 10 < MACHINE_BYTES


def with_kafka(broker):
    producer = Producer({"bootstrap.servers": broker.bootstrap, "log_level": 0})
    for value in VALUES:
        producer.produce("burst", value)
    assert producer.flush(120) == 0


def with_redis(broker):
    pipeline = broker.client(socket_timeout=120).pipeline(transaction=False)
    for value in VALUES:
        pipeline.xadd("burst", {"value": value})
    pipeline.execute()


def with_sdk(broker):
    with broker.native(deadline_s=120) as client:
        client.topic("burst").publish_many(VALUES)


@pytest.mark.verify
@pytest.mark.parametrize("publish", [with_kafka, with_redis, with_sdk])
def test_burst_is_stored_once(broker, publish):
    with ThreadPoolExecutor(CLIENTS) as pool:
        list(pool.map(publish, [broker] * CLIENTS))
    assert broker.client().xlen("burst") == CLIENTS * len(VALUES)


def test_redis_transactions_beyond_their_share_of_memory_are_refused(broker):
    connections = [broker.client(single_connection_client=True) for _ in range(8)]
    for connection in connections:
        connection.execute_command("MULTI")
    queued, errors = [], []
    for connection in connections:
        try:
            for value in VALUES:
                connection.execute_command("XADD", "burst", "*", "value", value)
            queued.append(connection)
        except redis.ResponseError as error:
            errors.append(str(error))
    assert ["a node's transactions may have" in each for each in errors] == [True] * 3
    for connection in queued:
        connection.execute_command("EXEC")
    assert broker.client().xlen("burst") == 5 * len(VALUES)


@pytest.mark.verify
def test_amqp_transactions_beyond_their_share_of_memory_are_refused(broker):
    def fill(connection):
        channel = connection.channel()
        channel.tx_select()
        for value in VALUES:
            channel.basic_publish("", "work", value)
        channel.queue_declare("work", durable=True)  # its response shows that the messages were taken
        return channel

    with broker.native() as client, ExitStack() as stack:
        parameters = pika.URLParameters(f"amqp://{broker.ready['amqp']}")
        connections = [stack.enter_context(pika.BlockingConnection(parameters)) for _ in range(6)]
        channels = [fill(each) for each in connections[:5]]
        with pytest.raises(pika.exceptions.ChannelClosedByBroker, match="transactions on this node"):
            fill(connections[5])
        for channel in channels:
            channel.tx_commit()
        fill(connections[5]).tx_commit()
        assert client.queue("work", create=False).backlog().records == 6 * len(VALUES)
