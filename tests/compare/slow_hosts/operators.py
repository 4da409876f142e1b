"""What needs each broker's own tools: counting a node's leaderships, and moving replicas to a fourth node.

The fourth node is in the first one's zone, and gets a replica of every partition or queue.
"""

from __future__ import annotations

import json
import time
from collections.abc import Callable
from contextlib import closing
from http.client import HTTPConnection

from kafka import KafkaAdminClient, TopicPartition

import plait.blocking
from tests.compare import install
from tests.compare.brokers import Cluster, Member
from tests.compare.processes import TIMEOUT_S, CompareFailed
from tests.compare.slow_hosts.destinations import REPLICAS, kafka_admin

MOVE_S = 120.0


class MoveUnfinished(Exception):
    pass


Move = Callable[[], None]
"""Moves the replicas, and returns when they have caught up. Raises MoveUnfinished."""


class PlaitOperator:
    poll_s = 0.5

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    def leaderships(self, node: int, names: list[str]) -> int:
        """Count all Raft groups, so also the catalogue and the coordinators."""
        return _metric(self._cluster.members[node], "plait_raft_leaders")

    def leader_changes(self) -> int:
        return sum(_metric(member, "plait_raft_leaderships_gained_total") for member in self._cluster.members)

    def nodes_declared_down(self) -> int:
        return sum(log.read_text().count("node is down") for log in self._cluster.processes.folder.glob("*.log"))

    def prepare_move(self, names: list[str]) -> Move:
        def move() -> None:
            self._cluster.start_spare()
            with plait.blocking.connect(self._cluster.members[0].address("native")) as client:
                first, *_ = client.cluster_status()["nodes"]
                client.change_node(first["node"], "draining")  # balancing alone moves mostly empty coordinators
                _wait_for_move(lambda: self._has_left(client, first["node"], names), self.poll_s)

        return move

    def _has_left(self, client: plait.blocking.Client, node: int, names: list[str]) -> bool:
        partitions = [each for name in names for each in client.describe(name).details["partitions_detail"]]
        return all(len(each["replicas"]) == REPLICAS and node not in each["replicas"] for each in partitions)


class KafkaOperator:
    poll_s = 0.5

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._admin = kafka_admin(cluster)

    def leaderships(self, node: int, names: list[str]) -> int:
        return sum(each.leader == node for name in names for each in self._partitions(name))

    def prepare_move(self, names: list[str]) -> Move:
        (name,) = names
        spare = self._cluster.nodes
        self._cluster.start_spare()
        targets = {}
        for partition in self._partitions(name):
            replicas = [spare if node == 0 else node for node in partition.replicas]
            targets[TopicPartition(name, partition.id)] = replicas

        def has_moved() -> bool:
            return sum(spare in each.isrs for each in self._partitions(name)) == len(targets)

        def move() -> None:
            address = self._cluster.members[0].address("kafka")
            with closing(KafkaAdminClient(bootstrap_servers=address)) as admin:  # librdkafka cannot reassign
                errors = admin.alter_partition_reassignments(targets)
            if any(errors.values()):
                raise CompareFailed(f"Kafka refused the reassignment: {errors}")
            _wait_for_move(has_moved, self.poll_s)

        return move

    def _partitions(self, name: str) -> list:
        return list(self._admin.list_topics(name, TIMEOUT_S).topics[name].partitions.values())


class RabbitOperator:
    poll_s = 5.0
    """Each question starts an Erlang VM."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    def leaderships(self, node: int, names: list[str]) -> int:
        listed = self._run(
            self._cluster.members[0], "rabbitmqctl", "list_queues", "name", "leader", "--formatter=json"
        )
        own = self._cluster.members[node].variables["RABBITMQ_NODENAME"]
        return sum(each["leader"] == own for each in json.loads(listed) if each["name"] in names)

    def prepare_move(self, names: list[str]) -> Move:
        spare = self._cluster.start_spare()

        def has_moved() -> bool:
            # A new member is promoted to voter when it has caught up.
            voters = (
                'length([N || {N, _, voter} <- ets:tab2list(ra_state), lists:prefix("%2F_", atom_to_list(N))]).'
            )
            return int(self._run(spare, "rabbitmqctl", "eval", voters)) == len(names)

        def has_grown() -> bool:
            pattern = f"^({'|'.join(names)})$"
            node = spare.variables["RABBITMQ_NODENAME"]
            try:
                self._run(spare, "rabbitmq-queues", "grow", node, "all", "--queue-pattern", pattern)
            except CompareFailed as error:
                if "timeout" not in str(error):
                    raise
                return False  # busy queues time out, and an operator would repeat the command
            return True

        def move() -> None:
            _wait_for_move(has_grown, self.poll_s)
            _wait_for_move(has_moved, self.poll_s)

        return move

    def _run(self, member: Member, tool: str, *arguments: str) -> str:
        variables = [f"{name}={value}" for name, value in member.variables.items()]
        program = install.rabbitmq() / "lib/rabbitmq/sbin" / tool
        return install.run(*self._cluster.hosts.network.on(0), "env", *variables, program, *arguments)


Operator = PlaitOperator | KafkaOperator | RabbitOperator


def _wait_for_move(has_moved: Callable[[], bool], poll_s: float) -> None:
    deadline_s = time.monotonic() + MOVE_S
    while not has_moved():
        if time.monotonic() > deadline_s:
            raise MoveUnfinished
        time.sleep(poll_s)


def _metric(member: Member, name: str) -> int:
    with closing(HTTPConnection(member.address("http"), timeout=TIMEOUT_S)) as connection:
        connection.request("GET", "/metrics")
        lines = connection.getresponse().read().decode().splitlines()
    (value,) = (line.split()[1] for line in lines if line.startswith(f"{name} "))
    return round(float(value))
