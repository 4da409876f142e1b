"""`plait serve --testing` and its HTTP controls, as a test in another language uses them."""

import json
import shutil
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest

import plait.blocking
from plait.wire.errors import PlaitError
from tests.integration.amqp.broker import running_broker
from tests.integration.auth.logins import password_flags

ROOT = Path(__file__).parents[3]
HTTP = ("--http", "127.0.0.1:0")
DEFINITIONS = """
[queues.orders]
dead_letter = "failed"
[queues.failed]
[topics.events]
partitions = 3
[exchanges.shop]
type = "topic"
bindings = [{ queue = "orders", routing_key = "order.*" }]
"""


def post(broker, path, body=None):
    url = f"http://{broker.ready['http']}/api/v1/{path}"
    try:
        with urlopen(
            Request(url, json.dumps(body or {}).encode(), {"Content-Type": "application/json"})
        ) as response:
            return response.status, json.load(response)
    except HTTPError as error:
        with error:
            return error.code, json.load(error)


def refusal(folder, *flags):
    command = [
        sys.executable,
        "-m",
        "plait",
        "serve",
        "--native",
        "127.0.0.1:0",
        "--data",
        folder / "data",
        *flags,
    ]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert ended.returncode
    assert "Traceback" not in ended.stderr
    return ended.stderr


def test_a_reset_leaves_only_the_definitions(tmp_path):
    (file := tmp_path / "plait.toml").write_text(DEFINITIONS, "utf-8-sig")
    with running_broker(tmp_path, *HTTP, "--testing", "--testing-definitions", str(file)) as broker:
        for _ in range(2):
            with (
                broker.native() as client,
                plait.blocking.connect(broker.ready["native"], namespace="team") as team,
            ):
                assert sorted(each.name for each in client.list()) == ["events", "failed", "orders"]
                assert (client.namespaces(), client.quotas(), client.queue("orders").backlog().records) == (
                    [],
                    [],
                    0,
                )
                client.exchange("shop", "topic").publish("one", routing_key="order.paid")
                assert client.queue("orders").backlog().records == 1
                client.create_namespace("team")
                team.queue("jobs").publish("two")
                client.set_quota("user", "", queues=5)
            assert post(broker, "testing/faults", {"kind": "refuse", "name": "ordres"})[0] == 200
            status, response = post(broker, "testing/reset")
            assert (status, [fault["name"] for fault in response["unused_faults"]]) == (200, ["ordres"])
        assert post(broker, "testing/reset") == (200, {})
        for body in ({"kind": "explode"}, {"kind": "refuse", "rate": 2}, {"kind": "refuse", "queue": "x"}):
            assert post(broker, "testing/faults", body)[0] == 400
    assert "was used with --testing" in refusal(tmp_path)


@pytest.mark.verify
def test_a_reset_replaces_a_topic_that_a_running_client_creates_again(tmp_path):
    (file := tmp_path / "plait.toml").write_text(DEFINITIONS)
    stopped = threading.Event()

    def keep_creating(client):
        while not stopped.is_set():
            with suppress(PlaitError):
                client.topic("events")
            stopped.wait(0.002)

    with (
        running_broker(tmp_path, *HTTP, "--testing", "--testing-definitions", str(file)) as broker,
        broker.native() as client,
        ThreadPoolExecutor() as threads,
    ):
        threads.submit(keep_creating, client)
        try:
            for _ in range(10):
                assert post(broker, "testing/reset") == (200, {})
                assert client.topic("events", create=False).partitions == 3
        finally:
            stopped.set()


def test_an_sqs_refusal_has_no_date_from_which_an_sdk_would_infer_clock_skew(tmp_path):
    with running_broker(tmp_path, *HTTP, "--testing", "--sqs", "127.0.0.1:0") as broker:
        endpoint = f"http://{broker.ready['sqs']}"
        urlopen(endpoint, b"Action=CreateQueue&QueueName=orders").close()
        post(broker, "testing/faults", {"kind": "refuse"})
        with pytest.raises(HTTPError) as refused:
            urlopen(f"{endpoint}/123456789012/orders", b"Action=SendMessage&MessageBody=one")
        with refused.value as response:
            assert (response.code, response.headers["Date"]) == (403, None)


def test_a_real_broker_has_no_controls_and_keeps_its_directory(tmp_path):
    with running_broker(tmp_path, *HTTP) as broker:
        status, response = post(broker, "testing/reset")
        assert status == 404
        assert "start it with --testing" in str(response)
    assert "was used without --testing" in refusal(tmp_path, "--testing")


def test_the_controls_need_a_login_if_there_are_users(tmp_path):
    with running_broker(tmp_path, *HTTP, "--testing", *password_flags(tmp_path)) as broker:
        assert post(broker, "testing/reset")[0] == 401


@pytest.mark.parametrize(
    ("text", "cause"), [("[queue.a]", "unknown field `queue`"), ("[queues.a]\nlease = 1", "queue 'a' of")]
)
def test_invalid_definitions_are_named(tmp_path, text, cause):
    (file := tmp_path / "plait.toml").write_text(text)
    assert cause in refusal(tmp_path, "--testing", "--testing-definitions", file)


@pytest.mark.verify
@pytest.mark.skipif(not shutil.which("node"), reason="Node.js is not installed")
def test_the_node_example(tmp_path):
    example = ROOT / "examples/testing/node"
    with running_broker(
        tmp_path, *HTTP, "--sqs", "127.0.0.1:0", "--testing", "--testing-definitions", str(example / "plait.toml")
    ) as broker:
        variables = {"PLAIT_HTTP": broker.ready["http"], "SQS": broker.ready["sqs"]}
        ended = subprocess.run(
            [shutil.which("node"), "--test"],
            cwd=example,
            env=variables,
            capture_output=True,
            text=True,
            timeout=120,
        )
    assert (ended.returncode, "pass 2" in ended.stdout) == (0, True), ended.stdout
