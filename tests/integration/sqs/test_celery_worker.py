"""Celery's default worker on sqs://. It cannot fail over, so test_celery.py kills the node of a blocking one."""

from __future__ import annotations

import pytest

from tests.conformance.sources import venv
from tests.integration.interop.celery_app import QUEUE
from tests.integration.interop.celery_shop import Shop


@pytest.mark.verify
@pytest.mark.timeout(600)
def test_leader_kill_loses_no_task(cluster, tmp_path):
    python = venv(("celery[sqs]==5.7.0",))  # with pycurl
    cluster.nodes[0].client().create_queue(QueueName=QUEUE, Attributes={"VisibilityTimeout": "15"})
    leader = cluster.leader(QUEUE)
    host, port = next(node for node in cluster.nodes if node is not leader).sqs_address
    shop = Shop(tmp_path, f"sqs://test:test@{host}:{port}", "sqs")

    def send(numbers):
        return {shop.send(f"task {n}", retries=n % 3, countdown=3 if n % 5 == 0 else 0) for n in numbers}

    with shop.worker(python):
        sent = send(range(20))
        assert cluster.leader(QUEUE) is leader
        assert sent - set(shop.done()), "no task was pending at the kill"
        leader.kill()
        sent |= send(range(20, 40))
        shop.wait_until(lambda: set(shop.done()) >= sent)
        assert set(shop.done()) == sent
