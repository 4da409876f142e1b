"""The Helm chart's hooks, against nodes on loopback."""

import shutil

import pytest
import trio

from plait import TimedOut, UnsupportedVersion
from plait.config.removed_marker import MARKER, empty_if_removed
from plait.kubernetes import hooks
from tests.integration.amqp.broker import wait_until
from tests.integration.clusters import free_port
from tests.integration.kafka.broker import KafkaBroker, running, running_broker

SERVICE = "mq-nodes.shop.svc"


@pytest.mark.verify
def test_scaling_down_removes_a_node_and_a_restart_waits_for_the_others(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(hooks, "_resolves", lambda host: True)
    monkeypatch.setattr(hooks, "POLL_S", 0.05)
    peers = [f"127.0.0.1:{free_port()}" for _ in range(4)]
    flags = [
        [
            f"--name=mq-{n}",
            f"--peer={peers[n]}",
            f"--native=127.0.0.1:{free_port()}",
            f"--initial={','.join(peers[:3])}",
        ]
        for n in range(4)
    ]
    nodes = [KafkaBroker(tmp_path / str(number), *each) for number, each in enumerate(flags)]
    with running(*nodes), nodes[0].native() as client:
        run, data = hooks.Hooks(SERVICE, nodes[0].ready["native"]), tmp_path / "3/data"
        trio.run(run.test, "4")
        assert capsys.readouterr().out.count("stored and delivered") == 4
        assert not empty_if_removed(data)

        trio.run(run.before_upgrade, "3")
        assert [each["name"] for each in client.cluster_status()["nodes"]] == ["mq-0", "mq-1", "mq-2"]
        assert nodes[3].process.wait(60) == 0
        shutil.copy(data / MARKER, tmp_path / "1/data")
        assert not empty_if_removed(tmp_path / "1/data")
        assert empty_if_removed(data)
        assert not list(data.iterdir())

        nodes[1].kill()
        wait_until(lambda: hooks.why_needed(client.cluster_status(), "mq-2") == "mq-1 is down or catching up")
        wait_until(lambda: not hooks.why_needed(client.cluster_status(), "mq-1"))
        monkeypatch.setattr(hooks, "HEALTHY_WAIT_S", 0.2)
        with pytest.raises(SystemExit, match="a restart could stop partitions"):
            trio.run(run.before_upgrade, "3")


def test_a_cluster_that_does_not_answer_can_be_repaired_but_not_scaled_down(monkeypatch):
    monkeypatch.setattr(hooks, "_resolves", {SERVICE, f"mq-4.{SERVICE}"}.__contains__)
    monkeypatch.setattr(hooks, "ASK_S", 0.1)
    monkeypatch.setattr(hooks, "POLL_S", 0.01)
    run = hooks.Hooks(SERVICE, f"127.0.0.1:{free_port()}")
    trio.run(run.before_upgrade, "5")
    with pytest.raises(SystemExit, match="cannot lower replicas"):
        trio.run(run.before_upgrade, "3")


def test_a_cluster_before_0_5_is_not_upgraded_pod_by_pod(monkeypatch):
    async def status(_):
        raise UnsupportedVersion("the broker is too old")

    monkeypatch.setattr(hooks.Hooks, "_status", status)
    monkeypatch.setattr(hooks, "_resolves", {SERVICE}.__contains__)
    with pytest.raises(SystemExit, match="kubectl scale statefulset mq --replicas 0"):
        trio.run(hooks.Hooks(SERVICE, "unused").before_upgrade, "3")


def test_a_sidecar_that_starts_late_does_not_skip_the_check(monkeypatch):
    failures = [TimedOut("the sidecar is starting")]

    async def status(_):
        if failures:
            raise failures.pop()
        return {"has_majority": True, "under_replicated": 1, "nodes": [{"name": "mq-0", "heard": False}]}

    monkeypatch.setattr(hooks.Hooks, "_status", status)
    monkeypatch.setattr(hooks, "_resolves", {SERVICE}.__contains__)
    monkeypatch.setattr(hooks, "POLL_S", 0.01)
    monkeypatch.setattr(hooks, "HEALTHY_WAIT_S", 0.01)
    with pytest.raises(SystemExit, match="a restart could stop partitions"):
        trio.run(hooks.Hooks(SERVICE, "unused").before_upgrade, "3")


@pytest.mark.verify
def test_a_version_is_forced_only_once(tmp_path, monkeypatch):
    file = tmp_path / "definitions.yaml"
    file.write_text("queues: {}")
    with running_broker(tmp_path / "node", "--name=mq-0") as node, node.native() as client:
        client.queue("unlisted").publish(b"lost")
        monkeypatch.setenv("PLAIT_SERVER", node.ready["native"])
        monkeypatch.setenv("DEFINITIONS_VERSION", "v2")
        apply = hooks.Hooks(SERVICE, node.ready["native"]).apply

        monkeypatch.setenv("LAST_FORCED_VERSION", "v2")
        with pytest.raises(SystemExit, match=r"forceVersion=v2.*delete the ConfigMap mq-forced"):
            trio.run(apply, "1", str(file), "--prune", "--force")

        monkeypatch.setenv("LAST_FORCED_VERSION", "v1")
        trio.run(apply, "1", str(file), "--prune", "--force")
        assert not client.list()


@pytest.mark.parametrize(("starts", "uptime_s", "may_stop"), [(2, 30, False), (2, 45, True), (1, 30, True)])
def test_the_last_pod_of_a_rollout_waits_until_clients_can_reach_the_first(starts, uptime_s, may_stop):
    nodes = [
        {"name": f"mq-{number}", "heard": True, "incarnation": starts, "uptime_s": each}
        for number, each in enumerate([900, 5, uptime_s])
    ]
    status = {"has_majority": True, "under_replicated": 0, "leaderless": 0, "nodes": nodes}
    assert hooks.may_stop(status, "mq-0") is may_stop
