"""A real Prometheus scrapes a cluster of processes and answers every query that deploy/monitoring/ ships."""

import json
import re
import shutil
import subprocess
import time
from contextlib import ExitStack
from urllib.parse import urlencode

import confluent_kafka
import pytest
import redis
import yaml

import plait.blocking
from tests.integration.brokers import page
from tests.integration.clusters import free_port
from tests.integration.secured import running
from tests.unit.deploy.monitoring_helpers import FOLDER, PAGE

pytestmark = [
    pytest.mark.verify,
    pytest.mark.skipif(not shutil.which("prometheus"), reason="prometheus is not on PATH"),
]


def start_prometheus(stack, folder, brokers):
    config = yaml.safe_load((FOLDER / "prometheus.yml").read_text())
    config["global"] = {"scrape_interval": "1s", "evaluation_interval": "1s"}
    config["rule_files"] = [str(FOLDER / name) for name in config["rule_files"]]
    config["scrape_configs"][0]["static_configs"] = [{"targets": [each.address("http") for each in brokers]}]
    (folder / "prometheus.yml").write_text(yaml.safe_dump(config))
    address = f"127.0.0.1:{free_port()}"
    # Debian's build defaults to system-wide paths.
    flags = ["--config.file=prometheus.yml", "--storage.tsdb.path=data", f"--web.listen-address={address}"]
    process = stack.enter_context(subprocess.Popen(["prometheus", *flags], cwd=folder))
    stack.callback(process.kill)
    return f"http://{address}/api/v1"


def expect(api, query, values=None):
    """Wait until a query returns `values`, or else any series."""
    deadline_s = time.monotonic() + 60
    while True:
        status, body = page(f"{api}/query?{urlencode({'query': query})}")
        assert status in (0, 200, 503), (query, body)
        found = [float(each["value"][1]) for each in body["data"]["result"]] if status == 200 else []
        if found and values in (None, found):
            return
        assert time.monotonic() < deadline_s, (query, found)
        time.sleep(0.2)


def create_backlogs(stack, broker):
    client = stack.enter_context(plait.blocking.connect(broker.address()))
    client.queue("jobs", partitions=3).publish_many([b"job"] * 7)
    sales = client.topic("sales", partitions=1)
    sales.publish_many([b"sale"] * 10)
    with sales.subscribe("billing", shared=True) as shared:
        next(shared).ack()
    orders = client.topic("orders", partitions=1)
    orders.publish_many([b"order"] * 5)
    stack.enter_context(orders.subscribe("billing", group=True, auto_commit_s=None))
    consumer = confluent_kafka.Consumer({"bootstrap.servers": broker.address("kafka"), "group.id": "audit"})
    consumer.commit(offsets=[confluent_kafka.TopicPartition("sales", 0, 4)], asynchronous=False)
    consumer.close()
    with redis.Redis.from_url(f"redis://{broker.address('redis')}") as streams:
        ids = [streams.xadd("clicks", {"n": number}) for number in range(4)]
        streams.xgroup_create("clicks", "counter", "0")
        streams.xreadgroup("counter", "one", {"clicks": ">"}, count=2)
        streams.xack("clicks", "counter", ids[0])


def test_prometheus_answers_every_shipped_query(tmp_path):
    peers = [f"127.0.0.1:{free_port()}" for _ in range(3)]
    flags = ["--initial", ",".join(peers), *(f"--{name}=127.0.0.1:0" for name in ("http", "kafka", "redis"))]
    with ExitStack() as stack:
        brokers = [
            stack.enter_context(running(tmp_path / str(n), "--peer", peer, *flags)) for n, peer in enumerate(peers)
        ]
        api = start_prometheus(stack, tmp_path, brokers)
        create_backlogs(stack, brokers[0])

        expect(api, 'plait_queue_backlog_records{queue="jobs"}', [7])
        expect(api, 'plait_subscription_lag_records{topic="sales", kind="shared"}', [9])
        expect(api, 'plait_subscription_lag_records{topic="sales", kind="stream", subscription="audit"}', [6])
        expect(api, 'plait_subscription_lag_records{topic="clicks", kind="redis"}', [3])
        expect(api, 'plait_group_lag_records{group="audit"}', [6])
        expect(api, 'plait_group_lag_records{group="billing"}', [5])
        expect(api, 'plait_group_members{group="billing"}', [1])
        expect(api, "count(0 < plait_subscription_oldest_message_age_seconds < 300)", [4])

        panels = json.loads((FOLDER / "dashboard.json").read_text())["panels"]
        for target in (target for panel in panels for target in panel.get("targets", [])):
            expect(api, target["expr"].replace("$job", "plait").replace("$__rate_interval", "1m"))
        [trigger] = yaml.safe_load((FOLDER / "keda.yaml").read_text())["spec"]["triggers"]
        expect(api, trigger["metadata"]["query"], [7])
        for query, value in zip(re.findall(r"`(max\(.*?\))`", PAGE.read_text()), (7, 9, 5), strict=True):
            expect(api, query, [value])

        expect(api, 'ALERTS{alertname="PlaitQueueStuck", queue="jobs", reason="no_consumers"}')
        expect(api, 'absent(ALERTS{severity="critical"})')
        brokers[2].kill()
        expect(api, 'ALERTS{alertname="PlaitNodeDown"}')
        expect(api, 'ALERTS{alertname="PlaitUnderReplicated"}')
        brokers[1].kill()
        expect(api, 'ALERTS{alertname="PlaitNoQuorum"}')
        expect(api, "absent(plait_queue_backlog_records)")
        groups = page(f"{api}/rules")[1]["data"]["groups"]
        assert {rule["health"] for group in groups for rule in group["rules"]} == {"ok"}
