"""Where a cluster's nodes run: on loopback, or on hosts with the delays of a profile."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from itertools import combinations
from pathlib import Path

from tests.chaos.cloud.disk_speed import DiskSpeed
from tests.chaos.cloud.profiles import Profile
from tests.compare.network import Network
from tests.compare.processes import Processes

ZONES = 3
WITHIN_ZONE_MS = 0.1


class Loopback:
    def ip(self, node: int) -> str:
        return "127.0.0.1"

    def on(self, node: int) -> list[str]:
        return []

    def bytes_between_zones(self) -> int:
        return 0


class Cloud:
    """Nodes go to the zones in turn. The clients are in the first node's zone."""

    def __init__(self, processes: Processes, nodes: int, profile: Profile) -> None:
        self.network = Network(processes, nodes)
        self.disks = [DiskSpeed(processes.folder, profile) for _ in range(nodes)]
        self._profile = profile
        self._set_usual_delays()

    def ip(self, node: int) -> str:
        return self.network.ip(node)

    def on(self, node: int) -> list[str]:
        """Return the prefix of a command that uses this node's network and disk."""
        variables = [f"{name}={value}" for name, value in self.disks[node].variables.items()]
        return [*self.network.on(node), "env", *variables]

    def zone(self, host: int) -> str:
        number = 0 if host == self.network.clients else host % ZONES
        return f"zone-{number}"

    def bytes_between_zones(self) -> int:
        total = 0
        for host, other in combinations(self.network.hosts, 2):
            if self.zone(host) != self.zone(other):
                total += self.network.carried_bytes(host, other)
        return total

    @contextmanager
    def slow_link(self, node: int, round_trip_ms: float) -> Iterator[None]:
        for other in self.network.hosts:
            self.network.set_round_trip(node, other, round_trip_ms)
        try:
            yield
        finally:
            self._set_usual_delays()

    @contextmanager
    def fast_links(self) -> Iterator[None]:
        for host, other in combinations(self.network.hosts, 2):
            self.network.set_round_trip(host, other, 0)
        try:
            yield
        finally:
            self._set_usual_delays()

    def _set_usual_delays(self) -> None:
        for host, other in combinations(self.network.hosts, 2):
            round_trip_ms = self._profile.round_trip_ms
            if self.zone(host) == self.zone(other):
                round_trip_ms = min(round_trip_ms, WITHIN_ZONE_MS)
            self.network.set_round_trip(host, other, round_trip_ms)


Hosts = Loopback | Cloud
LOOPBACK = Loopback()


@contextmanager
def running_cloud(folder: Path, nodes: int, profile: Profile) -> Iterator[Cloud]:
    """The router is not among the brokers' processes, so that its CPU time does not count as theirs."""
    with Processes(folder) as processes:
        yield Cloud(processes, nodes, profile)
