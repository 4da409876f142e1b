"""RabbitMQ's shovel moves a broker that is in use to Plait."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import threading
import warnings
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from pathlib import Path

import pika
import pytest

from tests.chaos.boxes import free_ports
from tests.compare import install
from tests.differential.servers import conda_rabbitmq
from tests.integration.amqp.broker import ROOT, running_broker, wait_until
from tests.integration.auth.logins import ADMIN, password_flags

pytestmark = pytest.mark.verify
STEPS = (ROOT / "tests/differential/shovel-steps.txt").read_text()
PREFETCH = int(re.findall(r'"src-prefetch-count": (\d+)', STEPS)[0])
BACKLOGS = {f"queue-{number}": 2_500 for number in range(40)}
FULL_AT, HANG_S = 50, 600
USERS = """
rabbitmqctl add_user shop old-password
rabbitmqctl set_permissions shop '.*' '.*' '.*'
"""


def connect(port):
    login = pika.PlainCredentials("shop", "old-password")
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        return pika.BlockingConnection(
            pika.ConnectionParameters("127.0.0.1", port, credentials=login, heartbeat=0)
        )


def properties(number):
    if number % 50:
        return pika.BasicProperties(delivery_mode=2, message_id=str(number))
    headers = {"text": "é", "n": -number, "flag": True, "list": [1, "a"], "table": {"price": Decimal("1.5")}}
    return pika.BasicProperties(
        *("text/plain", "utf-8", headers | {"bytes": b"\xff", "none": None}, 2, 3, "correlation", "replies"),
        *("86400000", str(number), 1_700_000_000, "type", "shop", "app"),
    )


def fill(channel, queue, numbers):
    for number in numbers:
        channel.basic_publish("", queue, b"%d" % number, properties(number))


def count(channel, queue):
    return channel.queue_declare(queue, passive=True).method.message_count


def consume(port, queues, is_complete):
    """Return the numbers in each queue's messages, in order, after checking their properties."""
    received = defaultdict(list)

    def on_message(channel, method, found, body):
        # A quorum queue adds this to whichever messages the shovel held when Plait was killed.
        if found.headers and found.headers.pop("x-delivery-count", None) is not None:
            found.headers = found.headers or None
        assert vars(found) == vars(properties(int(body)))
        received[method.consumer_tag].append(int(body))
        channel.basic_ack(method.delivery_tag)

    with connect(port) as connection:
        channel = connection.channel()
        channel.basic_qos(prefetch_count=500)
        for queue in queues:
            channel.basic_consume(queue, on_message, consumer_tag=queue)
        wait_until(lambda: connection.process_data_events(0.1) or is_complete(received), HANG_S)
    return received


def wait_for_progress(port, messages):
    """Watch one queue, because the drain can end while a busy broker counts all of them."""
    with connect(port) as connection:
        channel = connection.channel()
        wait_until(lambda: count(channel, "queue-1") > messages, HANG_S)


def publish_live(port, first, stop):
    """Publish with confirms until `stop`, and return the first number that was not published."""
    with connect(port) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        while not stop.wait(0.01):
            channel.basic_publish("events", "order.new", b"%d" % first, properties(first), mandatory=True)
            first += 1
    return first


@pytest.mark.timeout(1_200)
def test_shovels_move_every_confirmed_message(tmp_path):
    copy, shovel, compare, clean_up = STEPS.split("---\n")
    old, new, native = free_ports(3)
    flags = [*password_flags(tmp_path), "--amqp", f"127.0.0.1:{new}", "--native", f"127.0.0.1:{native}"]
    stop = threading.Event()
    with conda_rabbitmq(install.rabbitmq(), tmp_path, old) as variables, ThreadPoolExecutor() as threads:
        variables |= {
            "PATH": os.pathsep.join([str(Path(sys.executable).parent), variables["PATH"]]),
            "PLAIT_SERVER": f"127.0.0.1:{native}",
            "PLAIT_AMQP": f"127.0.0.1:{new}",
            "PLAIT_USER": ADMIN["user"],
            "PLAIT_PASSWORD": ADMIN["password"],
        }

        def shell(script):
            done = subprocess.run(
                ["bash", "-ec", script], cwd=tmp_path, env=variables, capture_output=True, text=True
            )
            assert done.returncode == 0, done.stdout + done.stderr
            return done.stdout

        shell(USERS)
        source = connect(old).channel()
        for number, (queue, backlog) in enumerate(BACKLOGS.items()):
            source.queue_declare(
                queue, durable=True, arguments={"x-queue-type": "classic" if number % 10 else "quorum"}
            )
            fill(source, queue, range(backlog))
        limited = {"x-queue-type": "quorum", "x-max-length": FULL_AT, "x-overflow": "reject-publish"}
        source.queue_declare("full", durable=True, arguments=limited)
        source.queue_declare("unsafe", durable=True, arguments=limited | {"x-delivery-limit": 5})
        source.queue_declare("live")
        source.exchange_declare("events", "topic", durable=True)
        source.queue_bind("live", "events", "order.*")
        fill(source, "full", range(FULL_AT))
        wait_until(lambda: all(count(source, queue) == backlog for queue, backlog in BACKLOGS.items()), HANG_S)

        try:
            publisher = threads.submit(publish_live, old, 0, stop)
            with running_broker(tmp_path, *flags):  # killed at the end of the block
                shell(copy)
                handled = consume(old, ["live"], lambda got: len(got["live"]) >= 10)["live"]
                target = connect(new).channel()
                fill(target, "full", range(FULL_AT, 2 * FULL_AT))
                assert re.findall(r"no shovel for (\w+)", shell(shovel)) == ["unsafe"]
                wait_for_progress(new, 250)
            for stored in (500, 750):
                with running_broker(tmp_path, *flags):
                    wait_for_progress(new, stored)
            assert any(count(source, queue) for queue in BACKLOGS), "Plait was killed too late"
            with running_broker(tmp_path, *flags) as broker:
                target = connect(new).channel()
                wait_until(lambda: not any(count(source, queue) for queue in BACKLOGS), HANG_S)
                assert count(target, "full") <= FULL_AT + 1  # a quorum queue accepts one more
                consume(new, ["full"], lambda got: set(got["full"]) == set(range(2 * FULL_AT)))
                stop.set()
                published = publisher.result()
                fill(target, "live", range(published, published + 100))
                consume(new, ["live"], lambda got: {*handled, *got["live"]} == set(range(published + 100)))

                wait_until(lambda: not re.search(r"\t[1-9]", shell(compare)), HANG_S)
                counts = {queue: count(target, queue) for queue in BACKLOGS}
                received = consume(new, BACKLOGS, lambda got: all(len(got[q]) == counts[q] for q in counts))
                for queue, backlog in BACKLOGS.items():
                    # A shovel delivers at least once, also between two RabbitMQs.
                    assert list(dict.fromkeys(received[queue])) == list(range(backlog)), queue
                    assert counts[queue] <= backlog + 3 * PREFETCH
                print("duplicates:", sum(counts.values()) - sum(BACKLOGS.values()))
                shell(clean_up)
                assert "Traceback" not in broker.log.read_text()
        finally:
            stop.set()
