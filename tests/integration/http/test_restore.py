"""Restores from the archive through the HTTP API."""

import os
import re
import signal
import time

import pytest

from tests.integration.amqp.broker import wait_until
from tests.integration.auth.logins import ADMIN, password_flags
from tests.integration.backup.scenario import Node
from tests.integration.clusters import free_port
from tests.integration.http.client import Api, wait_for_checkpoint
from tests.integration.http.described import DescribedApi
from tests.integration.kafka.broker import running


def log_in(node, user="admin"):
    api = Api(node.ready["http"])
    return DescribedApi(api.with_token(api.post("session", user=user, password=ADMIN["password"])["token"]))


def outcome(api):
    found = api.get_when("archive", lambda found: found["source"]["restores"][0]["state"] != "running")
    return found["source"]["restores"][0]


@pytest.fixture(params=[1, pytest.param(3, marks=pytest.mark.verify)])
def nodes(tmp_path, request):
    """The nodes require logins, the archive is encrypted, and the third node does not have it."""
    (key := tmp_path / "key").write_text("A" * 43 + "=")
    archive = ["--archive", (tmp_path / "a").as_uri(), "--archive-interval", "1s", "--archive-key-file", str(key)]
    peers, nodes = [f"127.0.0.1:{free_port()}" for _ in range(request.param)], []
    for number, peer in enumerate(peers):
        flags = ["--peer", peer, "--initial", ",".join(peers), "--cluster-secret-file", str(key)]
        nodes.append(Node(tmp_path / str(number), *flags, *password_flags(tmp_path), *archive * (number < 2)))
    with running(*nodes):
        yield nodes


def test_undo_a_purge_through_any_node(nodes):
    apis = [log_in(each) for each in nodes]
    api = apis[-1]
    with nodes[-1].native(**ADMIN) as client:
        client.create_namespace("shop")
        client.create_user("ann", ADMIN["password"])
        client.grant("ann", read="*", write="*", configure="*")
        queue = client.queue("shop.orders")
        queue.publish_many([b"one", b"two"])
        wait_for_checkpoint(api)
        request = {"name": "shop.orders", "new_name": "shop.copy", "at_ms": time.time_ns() // 1_000_000}
        queue.purge()
        wait_for_checkpoint(api)
    assert (
        api.get_when("archive", lambda found: found["source"]["oldest_ms"])["source"]["oldest_ms"]
        < request["at_ms"]
    )
    for path in ("archive/restores", "archive/resume-expiry"):
        assert log_in(nodes[-1], "ann").request("POST", path, request).status == 403
    assert api.request("POST", "archive/restores", request | {"url": "elsewhere"}).status == 400

    started_ms = api.post("archive/restores", **request)["started_ms"]
    wait_until(lambda: restore_pids(nodes))
    os.kill(pid := restore_pids(nodes)[0], signal.SIGSTOP)
    try:
        for each in apis:
            assert each.post("archive/restores", **request)["started_ms"] == started_ms
            assert each.request("POST", "archive/restores", request | {"new_name": "b"}).refusal == (409, "in_use")
    finally:
        os.kill(pid, signal.SIGKILL)
    assert "repeat the restore" in outcome(api)["error"]

    api.post("archive/restores", **request)
    for each in apis:
        assert outcome(each).items() >= {"state": "done", "messages": 2, "percent": 100}.items()
        assert each.request("POST", "archive/restores", request).refusal == (409, "already_exists")
    assert [each["value"]["data"] for each in api.get("queues/shop.copy/messages")["messages"]] == ["one", "two"]
    entry = apis[0].get("audit?q=restore+from")["items"][0]
    assert (entry["user"], entry["target"]) == ("admin", "shop.copy")
    assert api.get("archive")["expiry_paused"] == ["shop.copy"]
    api.post("archive/resume-expiry", name="shop.copy")
    assert api.get("archive")["expiry_paused"] == []

    assert api.request("POST", "archive/restores", request | {"checkpoint": 1}).status == 400
    api.post("archive/restores", **request | {"new_name": "shop.orders", "into_existing": True})
    assert outcome(api).items() >= {"state": "done", "messages": 2}.items()
    assert len(api.get("queues/shop.orders/messages")["messages"]) == 2


def restore_pids(nodes):
    return [
        int(pid) for each in nodes for pid in re.findall(r"restore started.*?pid\W+(\d+)", each.log.read_text())
    ]
