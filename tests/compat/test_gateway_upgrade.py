"""A rolling upgrade from the last release, under load from AMQP, Kafka, SQS and Redis clients."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pika
import pytest

from tests.compat.gateway_load import COPIES, AmqpLoad, KafkaLoad, RedisLoad, SqsLoad, StringLoad, amqp
from tests.compat.internals import FEATURES
from tests.compat.processes import CURRENT, LAST_RELEASE, Broker, extract_release, wait_until
from tests.compat.readiness import is_ready, wait_until_replicated
from tests.compat.scenario import client_of
from tests.compat.three_nodes import three_nodes

LOADS = {"amqp": AmqpLoad, "kafka": KafkaLoad, "sqs": SqsLoad, "redis": RedisLoad}
PROBED = [b"2", b"1"], 2


@pytest.mark.verify
def test_rolling_upgrade_under_gateway_load(tmp_path_factory, tmp_path):
    release, stop = extract_release(tmp_path_factory.mktemp("release"), LAST_RELEASE), Event()
    with three_nodes(release, tmp_path, *LOADS) as brokers, ThreadPoolExecutor(len(LOADS) + 1) as threads:
        for broker in brokers:
            broker.ready()
        wait_until_replicated(brokers[0])
        loads = [kind([broker.ready()[protocol] for broker in brokers]) for protocol, kind in LOADS.items()]
        loads.append(StringLoad([broker.ready()["redis"] for broker in brokers]))
        with amqp(brokers[0].ready()["amqp"]) as connection:
            connection.channel().queue_declare(
                "probe", durable=True, arguments={"x-max-priority": 255, "x-max-length": 2}
            )
        running = [threads.submit(load.run, stop) for load in loads]

        def wait_for_progress():
            goals = {load: load.steps + len(brokers) * COPIES for load in loads}
            wait_until(
                lambda: all(each.steps >= goals[each] for each in loads) or any(map(failed, running)), "load"
            )

        try:
            for upgraded, broker in enumerate(brokers):
                if upgraded:
                    wait_until(lambda: leaders(brokers[0]) == {1, 2, 3}, "leaders on both versions")
                wait_for_progress()
                assert [probe(each) for each in brokers] == [PROBED] * len(brokers)
                broker.stop()
                wait_for_progress()
                broker.start(CURRENT)
                wait_until(lambda broker=broker: is_ready(broker), "/readyz")
                wait_until_replicated(broker)
            assert [probe(each) for each in brokers] == [PROBED] * len(brokers)
            wait_for_progress()
        finally:
            stop.set()
        for future, load in zip(running, loads, strict=True):
            future.result()
            load.check()
        wait_until_replicated(brokers[0])
        assert [line for broker in brokers for line in broker.logged_errors()] == []

        brokers[0].stop()
        brokers[0].start(release)
        refusal = f"but the cluster uses {FEATURES}|a newer version of Plait has written it"  # whichever is first
        with pytest.raises(AssertionError, match=refusal):
            brokers[0].ready()


def failed(future) -> bool:
    return future.done() and future.result()


def leaders(broker: Broker) -> set[int]:
    with client_of(broker.address) as client:
        details = [client.describe(each.name).details["partitions_detail"] for each in client.list()]
    return {partition["leader"] for partitions in details for partition in partitions}


def probe(broker: Broker) -> tuple[list[bytes], int]:
    """Return the order of two close priorities, and how many messages fit in the queue beside an unacked one."""
    with amqp(broker.ready()["amqp"]) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        for priority in (1, 2):
            channel.basic_publish("", "probe", b"%d" % priority, pika.BasicProperties(priority=priority))
        deliveries = [channel.basic_get("probe") for _ in range(2)]
        channel.basic_ack(deliveries[0][0].delivery_tag)
        for _ in range(2):
            channel.basic_publish("", "probe", b"more")
        fitted = channel.queue_purge("probe").method.message_count
        channel.basic_ack(deliveries[1][0].delivery_tag)
    return [body for _, _, body in deliveries], fitted
