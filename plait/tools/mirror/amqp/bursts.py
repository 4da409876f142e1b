"""Keeps a backlog at the source if its copy would dead-letter it in one burst, and a later queue could drop some.

TTLs start again in a copy, so messages that arrived over minutes are all due at once. A queue with a consumer in
the target is a work queue, whose messages do not wait for their TTL.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass

from plait.tools.mirror import keeping
from plait.tools.mirror.amqp.brokers import Brokers
from plait.tools.mirror.amqp.topology import Queue, Topology
from plait.tools.mirror.context import Context
from plait.tools.mirror.link import MirrorError


@dataclass(frozen=True)
class Bursts:
    """In each method, `delay_ms` is the queue's TTL, or None for the unknown TTLs of single messages."""

    context: Context
    brokers: Brokers
    has_target_consumers: Callable[[str], bool]

    def queue_at_risk(self, name: str, delay_ms: int | None) -> str | None:
        """Return the later queue that could drop some of a burst, by the source's settings."""
        return _queue_at_risk(self.brokers.source, self.brokers.source_queues, name, delay_ms)

    def reason_to_hold(self, name: str, delay_ms: int | None) -> str:
        """Return why the messages must become due at the source, by the target's settings, or ""."""
        later = _queue_at_risk(self.brokers.target, self.brokers.target_queues, name, delay_ms)
        if later is None or self._may_move(name):
            return ""
        return (
            "its messages stay until they are due, because its copy would dead-letter them all at once, "
            f"and {later} could drop some. Keep a mirror running, and the consumers of {later} in the target. "
            f"If {name} has consumers, move them"
        )

    def check_may_hold(self, name: str, delay_ms: int | None, ends_soon: bool) -> None:
        """Raise MirrorError if a backlog must become due at the source, and the mirror would miss it then."""
        later = self.queue_at_risk(name, delay_ms)
        if later is None or self._may_move(name):
            return
        cause = f"its copy would dead-letter its whole backlog at once, and {later} could drop some"
        advice = f"Start the consumers of {name} in the target, or move it anyway with --force"
        if not self.context.wants(later):
            raise MirrorError(f"{cause}. {advice}. If it is a delay queue, mirror {later} too")
        if ends_soon:
            raise MirrorError(f"{cause}. {advice}. If it is a delay queue, run the mirror without --once")

    def _may_move(self, name: str) -> bool:
        return self.context.job.force or self.has_target_consumers(name)


def _queue_at_risk(
    topology: Topology, declared: Mapping[str, Queue], name: str, delay_ms: int | None
) -> str | None:
    for each in topology.chain(name)[1:]:
        if keeping.may_drop_a_burst(declared[each].rules, topology.queues[name], delay_ms):
            return each
    return None
