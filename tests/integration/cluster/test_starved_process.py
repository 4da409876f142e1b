"""What operators and clients see of a real process that gets little CPU time."""

import signal
import subprocess
import sys
import time
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from threading import Event, Thread

import pytest

import plait.blocking
from tests.integration.amqp.broker import wait_until
from tests.integration.kafka.broker import running_cluster

pytestmark = pytest.mark.verify


@contextmanager
def starved(process):
    def starve():
        while not done.wait(0.03):
            process.send_signal(signal.SIGSTOP)
            time.sleep(0.3)
            process.send_signal(signal.SIGCONT)

    done = Event()
    (thread := Thread(target=starve)).start()
    try:
        yield
    finally:
        done.set()
        thread.join()


def get(connection, path):
    connection.request("GET", path)
    response = connection.getresponse()
    response.text = response.read().decode()
    return response


def test_the_host_is_reported_and_the_clients_that_lose_nothing_move(tmp_path):
    with running_cluster(tmp_path, "--http", "127.0.0.1:0", "--sqs", "127.0.0.1:0") as cluster:
        sick, other, _ = cluster.nodes
        addresses = f"{sick.ready['native']},{other.ready['native']}"
        with (
            plait.blocking.connect(addresses) as publisher,
            plait.blocking.connect(addresses) as owner,
            plait.blocking.connect(addresses) as worker,
            worker.queue("idle").consume(),
            closing(HTTPConnection(sick.ready["http"])) as http,
            closing(HTTPConnection(sick.ready["sqs"])) as sqs,
        ):
            owner.queue("own", exclusive=True)
            topic, sent = publisher.topic("events"), []
            wait_until(lambda: get(http, "/readyz?fast").status == 200)
            assert not get(sqs, "/").will_close

            def has_moved():
                sent.append(topic.publish(b"event").offset)
                return publisher.cluster_status()["asked_node"] == other.node_id

            with starved(sick.process):
                wait_until(has_moved)
                wait_until(lambda: worker.cluster_status()["asked_node"] == other.node_id)
                assert get(sqs, "/").will_close
                assert 'plait_slow{cause="cpu"} 1' in get(http, "/metrics").text
                assert (get(http, "/readyz").status, get(http, "/readyz?fast").status) == (200, 503)
            assert sent == list(range(len(sent)))
            assert owner.cluster_status()["asked_node"] == sick.node_id
            command = [sys.executable, "-m", "plait", "cluster", "status", "--server", addresses]
            assert "is set aside as slow: it waited" in subprocess.check_output(command, text=True)
