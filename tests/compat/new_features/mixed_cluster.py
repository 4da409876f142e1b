"""Three nodes of a release, of which one is upgraded, and what each of them knows."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial

from plait.blocking import Client
from tests.compat.new_features.routes import LISTENERS, PASSWORD, Routes
from tests.compat.new_features.surroundings import Surroundings
from tests.compat.processes import Version, wait_until
from tests.compat.readiness import is_ready, wait_until_replicated
from tests.compat.recorded import differences
from tests.compat.scenario import client_of
from tests.compat.three_nodes import three_nodes

Definitions = dict[str, dict]
"""By section and name."""
SUBSCRIBED = "subscribed"
"""The topic whose subscriptions are among the definitions."""


class MixedCluster:
    def __init__(self, nodes: list[Routes], release: Version, clients: list[Client]) -> None:
        """`nodes` are sorted by id. Each of `clients` connects to one of them."""
        self.nodes = nodes
        self._clients = clients
        self._versions = dict.fromkeys(map(node_id, nodes), release)

    def restart(self, node: Routes, version: Version) -> None:
        self._versions[node_id(node)] = version
        node.broker.stop()
        node.broker.start(version)
        wait_until(partial(is_ready, node.broker), "/readyz")
        wait_until_replicated(node.broker)

    def move_catalogue_leader(self, to: list[Routes]) -> None:
        """Restart the catalogue's leader until one of these nodes has taken over."""

        def has_moved() -> bool:
            leader = self._clients[0].cluster_status()["catalogue_leader"]
            for node in self.nodes:
                if node_id(node) == leader and node not in to:
                    self.restart(node, self._versions[leader])
            return leader in map(node_id, to)

        wait_until(has_moved, "another leader of the catalogue")

    def agreed_definitions(self) -> Definitions:
        """Check that all nodes answer alike from their own catalogues, and return the first node's answer.

        That node is upgraded first, so it may know more settings and fields than the others.
        """
        first, *others = map(definitions, self._clients)
        for other in others:
            found = list(differences(other, first))
            assert found == [], found
            for section in first.keys() - {"settings"}:
                assert first[section].keys() == other[section].keys(), section
        return first

    def logged_errors(self) -> list[str]:
        return [line for node in self.nodes for line in node.broker.logged_errors()]


@contextmanager
def mixed_cluster(release: Version, around: Surroundings) -> Iterator[MixedCluster]:
    """Start the nodes of `release`, with logins."""
    password_file = around.folder / "password"
    password_file.write_text(PASSWORD)
    settings = {"admin_password_file": password_file, "storage_wal_file_bytes": "1MiB"}
    with three_nodes(release, around.folder, *LISTENERS, racks="abc", **settings) as brokers, ExitStack() as stack:
        nodes = sorted((Routes(broker, around) for broker in brokers), key=node_id)
        wait_until_replicated(brokers[0])
        clients = [stack.enter_context(client_of(node.broker.url)) for node in nodes]
        clients[0].topic(SUBSCRIBED)
        clients[0].topic("filler")
        yield MixedCluster(nodes, release, clients)


def node_id(node: Routes) -> int:
    return node.broker.ready()["node_id"]


def definitions(client: Client) -> Definitions:
    subscriptions = client.topic(SUBSCRIBED, create=False).subscriptions()
    return {
        "queues and topics": {listed.name: listed.settings for listed in client.list()},
        "subscriptions": {row["subscription"]: row["settings"] for row in subscriptions},
        "exchanges": _by_name(client.exchanges()),
        "policies": _by_name(client.policies()),
        # Each version works out an issuer's warnings by its own rules. The catalogue does not store them.
        "issuers": _by_name([issuer | {"warnings": []} for issuer in client.issuers()]),
        "users": _by_name(client.users()),
        "settings": {row["name"]: row["value"] for row in client.cluster_settings()},
    }


def _by_name(rows: Sequence[dict]) -> dict[str, dict]:
    return {row["name"]: row for row in rows}
