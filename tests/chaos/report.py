"""The human-readable report of a chaos run."""

from __future__ import annotations

from dataclasses import dataclass, field

from plait.cli.common.output import plain_table
from tests.chaos.events import Events
from tests.chaos.outages import Outages

QUIET = "(none)"
"""Label of the fault-free baseline row."""


@dataclass(slots=True)
class Locality:
    moves: int = 0
    kafka_follower_reads: int = 0
    sdk_follower_reads: int = 0

    def rows(self) -> list[tuple[str, int]]:
        return [
            ("leaderships moved for locality", self.moves),
            ("Kafka records read from followers", self.kafka_follower_reads),
            ("SDK records read on followers", self.sdk_follower_reads),
        ]


@dataclass(slots=True)
class Report:
    seed: int
    nodes: int
    events: Events
    outages: Outages = field(default_factory=Outages)
    rounds: int = 0
    operations: int = 0
    """Values published, and messages of queues acknowledged."""
    acknowledged: int = 0
    """Of the published values."""
    processed: int = 0
    """Messages of queues whose acknowledgement was confirmed."""
    amqp_confirmed: int = 0
    kafka_confirmed: int = 0
    kafka_transactions: int = 0
    sqs_confirmed: int = 0
    redis_confirmed: int = 0
    jobs_ended: int = 0
    locality: Locality | None = None
    """None if the nodes have no racks."""
    skipped: dict[str, str] = field(default_factory=dict)
    """Kinds of faults that cannot be done here, and why not."""
    seconds: float = 0.0

    @property
    def good(self) -> bool:
        """Whether no guarantee was violated."""
        return not self.events.broken

    @property
    def faults(self) -> int:
        """The number of injected faults."""
        return sum(count for kind, count in self.events.faults.items() if kind != QUIET)

    def text(self) -> str:
        return "\n".join([*self._figures(), "", self._table(), *self._rest()])

    def _figures(self) -> list[str]:
        broken = self.events.broken
        rows: list[tuple[str, object]] = [
            ("nodes", self.nodes),
            ("seed", self.seed),
            ("faults", self.faults),
            ("rounds, each checked separately", self.rounds),
            ("operations", self.operations),
            ("SDK publishes acknowledged", self.acknowledged),
            ("queue messages acked", self.processed),
            ("AMQP messages confirmed and acked", self.amqp_confirmed),
            ("Kafka records confirmed and read", self.kafka_confirmed),
            ("Kafka transactions committed", self.kafka_transactions),
            ("SQS messages sent and received", self.sqs_confirmed),
            ("Redis entries added and acked", self.redis_confirmed),
            ("jobs with the right ending", self.jobs_ended),
            *(self.locality.rows() if self.locality else ()),
            ("lost", sum("is lost" in one or "is gone" in one for one in broken)),
            ("duplicated", sum("is stored at" in one for one in broken)),
            ("other violations", sum("is lost" not in one and "is stored at" not in one for one in broken)),
            ("seconds", round(self.seconds)),
        ]
        return [f"{what:<34}{value:>14,}" for what, value in rows]

    def _table(self) -> str:
        texts = [
            [kind, str(count), f"{middle:.2f}", f"{longest:.2f}"]
            for kind, count, middle, longest in self.outages.rows()
        ]
        heads = ["fault", "times", "median outage, s", "longest, s"]
        return plain_table(texts, heads, ["left", "right", "right", "right"], "")

    def _rest(self) -> list[str]:
        told = [f"{state}: {count:,}" for state, count in sorted(self.events.states.items())]
        lines = ["events and client errors:", *(f"  {each}" for each in told)]
        lines += [f"skipped: {kind}: {why}" for kind, why in self.skipped.items()]
        return lines + [f"FAILED: {what}" for what in self.events.broken[:20]]
