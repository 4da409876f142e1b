"""The Helm chart's hooks, against nodes on loopback."""

import shutil

import pytest
import trio

from plait.config.removed import MARKER, empty_if_removed
from plait.kubernetes import hooks
from tests.integration.amqp.broker import wait_until
from tests.integration.clusters import free_port
from tests.integration.kafka.broker import KafkaBroker, running

SERVICE = "mq-nodes.shop.svc"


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
    run = hooks.Hooks(SERVICE, f"127.0.0.1:{free_port()}")
    trio.run(run.before_upgrade, "5")
    with pytest.raises(SystemExit, match="cannot lower replicas"):
        trio.run(run.before_upgrade, "3")
