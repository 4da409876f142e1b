"""A Celery worker process and its producer, on one node and through leader kills on three."""

from __future__ import annotations

from contextlib import ExitStack

import pytest

import plait.blocking
from plait.broker_process import BrokerProcess
from tests.integration.clusters import free_port
from tests.integration.interop import celery_app
from tests.integration.interop.celery_shop import TIMEOUT_S, Shop


def test_priorities_retries_countdown_results_and_inspect(plait_broker, tmp_path):
    shop = Shop(tmp_path, plait_broker.amqp_url, "classic")
    for priority in (1, 9, 5):
        shop.send(f"priority {priority}", priority=priority)
    with shop.worker():
        shop.wait_until(lambda: len(shop.done()) == 3)
        assert shop.done() == ["priority 9", "priority 5", "priority 1"]
        labels = {shop.send("retried", retries=2), shop.send("delayed", countdown=0.5)}
        shop.wait_until(lambda: len(shop.done()) == 5)
        assert set(shop.done()[3:]) == labels
        assert shop.app.tasks["add"].delay(2, 3).get(TIMEOUT_S) == 5
        shop.assert_inspect_works()


@pytest.mark.verify
@pytest.mark.parametrize("queue_type", [*celery_app.QUEUE_ARGUMENTS, "sqs-blocking"])
def test_leader_kills_lose_no_task(tmp_path, monkeypatch, queue_type):
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    protocol, login = ("sqs", "test:test@") if queue_type == "sqs-blocking" else ("amqp", "")
    ports = [f"127.0.0.1:{free_port()}" for _ in range(6)]
    peers, gateways = ports[:3], ports[3:]
    with ExitStack() as stack:
        nodes = []
        for n in range(3):
            (tmp_path / str(n)).mkdir()
            flags = ["--peer", peers[n], "--initial", ",".join(peers), f"--{protocol}", gateways[n]]
            nodes.append(BrokerProcess(tmp_path / str(n), [*flags, "--http", "127.0.0.1:0"], port=free_port()))
            stack.callback(nodes[n].kill)
            nodes[n].launch()
        for node in nodes:
            node.wait_ready()
        shop = Shop(tmp_path, ";".join(f"{protocol}://{login}{address}//" for address in gateways), queue_type)
        stack.enter_context(shop.worker())
        sent = []

        def send_some():
            for n in range(len(sent), len(sent) + 10):
                options = {"countdown": 3} if n % 5 == 0 else {}
                sent.append(shop.send(f"task {n}", retries=n % 3, priority=n % 10, **options))

        def leader():
            with plait.blocking.connect([node.address for node in nodes]) as client:
                return nodes[client.describe(celery_app.QUEUE).details["partitions_detail"][0]["leader"] - 1]

        # The clients connect to the first node, so killing it also breaks their connections.
        for choose in (leader, lambda: nodes[0], leader):
            send_some()
            victim = choose()
            assert set(sent) - set(shop.done()), "no task was pending at the kill"
            victim.kill()
            send_some()
            victim.start()
        shop.wait_until(lambda: set(shop.done()) >= set(sent))
        assert set(shop.done()) == set(sent)
        if protocol == "amqp":  # Celery has no remote control on SQS
            shop.assert_inspect_works()
