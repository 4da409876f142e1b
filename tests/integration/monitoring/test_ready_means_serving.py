"""A broker reports that it is ready only while every listener serves."""

from __future__ import annotations

import socket
from dataclasses import replace

import pytest

from plait.config.settings import parse_address
from tests.compat.processes import CURRENT, Broker, wait_until
from tests.integration.brokers import page
from tests.integration.clusters import free_port

PROTOCOLS = ("native", "amqp", "kafka", "sqs", "redis", "rabbitmq_api")
PAUSES = """
import os, trio
from gateways.redis.server import RedisGateway
from node.node import Node

def pause_before(owner, name):
    async def paused(self, original=getattr(owner, name)):
        open(f"{{folder}}/{{name}}-reached", "w").close()
        while not os.path.exists(f"{{folder}}/{{name}}"):
            await trio.sleep(0.01)
        return await original(self)
    setattr(owner, name, paused)

folder = {folder!r}
pause_before(RedisGateway, "start")
pause_before(Node, "hand_over")
"""
"""Holds the start before one listener opens, and the shutdown at its first step, until a file exists."""


@pytest.mark.parametrize("shards", [1, 2])
def test_ready_only_between_the_last_listener_and_the_shutdown(tmp_path, shards):
    addresses = {name: f"127.0.0.1:{free_port()}" for name in ("http", *PROTOCOLS)}
    version = replace(CURRENT, prelude=PAUSES.format(folder=str(tmp_path)))
    readyz, ready_file = f"http://{addresses['http']}/readyz", tmp_path / "ready.json"
    check = f"http://{addresses['rabbitmq_api']}/api/health/checks/is-in-service"
    with Broker(version, tmp_path, **addresses, shards=shards, shard_port_offset=0) as broker:
        wait_until((tmp_path / "start-reached").exists, "the node to open")
        wait_until(lambda: page(readyz)[1]["stage"] in ("opening its listeners", "serving"), "the first shard")
        assert (page(readyz)[0], ready_file.exists()) == (503, False)

        (tmp_path / "start").touch()
        wait_until(lambda: page(readyz)[0] == 200, "/readyz")
        for name in PROTOCOLS:
            socket.create_connection(parse_address(addresses[name])).close()
        assert page(f"http://{addresses['http']}/api/v1/queues")[0] == 200
        assert page(check)[0] == 200

        broker.ready()
        broker._process.terminate()
        wait_until(lambda: page(readyz)[1]["stage"] == "stopping", "the shutdown to begin")
        assert (page(readyz)[0], page(check)[0], ready_file.exists()) == (503, 503, False)
        (tmp_path / "hand_over").touch()
        assert broker.wait() == 0
