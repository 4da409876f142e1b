"""Finds the records that Kafka has confirmed with acks=1, and hides from readers until they are replicated."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from plait.tools.mirror.account import OFFSETS, Account, Fate, Share
from plait.tools.mirror.kafka import configs
from plait.tools.mirror.kafka.broker import KafkaBroker
from plait.tools.mirror.kafka.configs import Configs
from plait.tools.mirror.logs.coverage import Coverage
from plait.tools.mirror.logs.interface import Partition


class HiddenRecords:
    """Create it before the readable ends are read, so that a record which appears in between is in one of them."""

    def __init__(self, source: KafkaBroker, names: Collection[str]) -> None:
        self._replicas = {
            Partition(name, number): replicas
            for name, topic in source.describe(names).items()
            for number, replicas in enumerate(topic.replicas)
        }
        replicated = [partition for partition, replicas in self._replicas.items() if replicas.total > 1]
        client = source.group_client
        self._log_ends = client.log_ends(replicated) if replicated and client.can_log_in else None

    def add_to(self, account: Account, coverages: Mapping[Partition, Coverage], source: Configs) -> None:
        for partition, coverage in coverages.items():
            if self._log_ends is None:
                account.doubts += self._replica_doubts(partition, source)
            elif (count := self._log_ends.get(partition, 0) - coverage.source.end) > 0:
                cause = f"Kafka hides them until the other replicas of partition {partition.number} have them"
                account.add(OFFSETS, count, Share(Fate.WAITING, count, cause))

    def _replica_doubts(self, partition: Partition, source: Configs) -> list[str]:
        replicas = self._replicas.get(partition)
        needed = configs.number(source, "min.insync.replicas") or 1
        if replicas is None or replicas.in_sync >= min(needed, replicas.total):
            return []
        return [f"partition {partition.number} has too few in-sync replicas, so Kafka may hide its last records"]
