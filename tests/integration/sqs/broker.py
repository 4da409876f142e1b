"""Broker processes that serve SQS and SNS."""

from __future__ import annotations

import os
from contextlib import contextmanager
from functools import cache

import boto3
from botocore.config import Config

from tests.integration.clusters import free_port
from tests.integration.kafka.broker import KafkaBroker, KafkaCluster, running

os.environ["AWS_EC2_METADATA_DISABLED"] = "true"


@cache
def _session():
    """One session for all clients, because each would load the service models again."""
    return boto3.Session("test", "test", region_name="us-east-1")


class SqsBroker(KafkaBroker):
    """One node, which keeps its endpoint and its data when it restarts. It serves Kafka too."""

    def __init__(self, folder, *flags, env=None):
        self.sqs_address = ("127.0.0.1", free_port())
        self.endpoint = f"http://127.0.0.1:{self.sqs_address[1]}"
        super().__init__(folder, "--sqs", f"127.0.0.1:{self.sqs_address[1]}", *flags, env=env)

    def client(self, service="sqs", *, retries=0, validate=True, **options):
        """Make a boto3 client. `retries=None` keeps boto3's default, and `options` go to `Session.client`."""
        attempts = None if retries is None else {"total_max_attempts": retries + 1}
        config = Config(retries=attempts, parameter_validation=validate, proxies={})
        return _session().client(service, **{"endpoint_url": self.endpoint, "config": config, **options})


@contextmanager
def running_broker(folder, *flags, env=None):
    with running(node := SqsBroker(folder, *flags, env=env)):
        yield node


@contextmanager
def running_cluster(folder, *flags):
    """Three nodes. The result has `nodes` and `leader(queue)`, and each node has `kill()` and `start()`."""
    peers = [f"127.0.0.1:{free_port()}" for _ in range(3)]
    nodes = [
        SqsBroker(folder / str(number), "--peer", peer, "--initial", ",".join(peers), *flags)
        for number, peer in enumerate(peers, start=1)
    ]
    with running(*nodes):
        yield KafkaCluster(nodes)
