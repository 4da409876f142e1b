"""Broker processes that serve Redis clients."""

from __future__ import annotations

from contextlib import contextmanager

import redis

from tests.integration.clusters import free_port
from tests.integration.kafka.broker import KafkaBroker, KafkaCluster, running


class RedisBroker(KafkaBroker):
    """One node, which keeps its port and its data when it restarts. It serves Kafka too."""

    def __init__(self, folder, *flags, env=None):
        self.redis_port = free_port()
        self.redis_url = f"redis://127.0.0.1:{self.redis_port}"
        super().__init__(folder, "--redis", f"127.0.0.1:{self.redis_port}", *flags, env=env)

    def client(self, **options):
        """Make a redis-py client that does not retry. `options` go to `Redis.from_url`."""
        return redis.Redis.from_url(self.redis_url, **{"socket_timeout": 30, **options})


@contextmanager
def running_broker(folder, *flags, env=None):
    with running(node := RedisBroker(folder, *flags, env=env)):
        yield node


@contextmanager
def running_cluster(folder, *flags):
    """Three nodes. The result has `nodes` and `leader(topic)`, and each node has `kill()` and `start()`."""
    peers = [f"127.0.0.1:{free_port()}" for _ in range(3)]
    nodes = [
        RedisBroker(folder / str(number), "--peer", peer, "--initial", ",".join(peers), *flags)
        for number, peer in enumerate(peers, start=1)
    ]
    with running(*nodes):
        yield KafkaCluster(nodes)
