"""What test_queues_cluster.py shares with other tests."""

from contextlib import ExitStack, contextmanager

from tests.integration.amqp.broker import running_broker
from tests.integration.clusters import free_port


@contextmanager
def three_brokers(folder):
    with ExitStack() as stack:
        brokers, peers = [], [f"127.0.0.1:{free_port()}" for _ in range(3)]
        for name, peer in zip("abc", peers, strict=True):
            (folder / name).mkdir()
            join = ["--join", peers[0]] if brokers else []
            brokers.append(stack.enter_context(running_broker(folder / name, "--peer", peer, *join)))
        yield brokers
