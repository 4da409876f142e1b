"""Coverage assertions: states that a batch of runs must reach at least once."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from tests.sim.cluster.plan import KINDS

GROUP_STATES = (
    "leader changed",
    "candidate lost",
    "leader stepped down without a new one",
    "leadership transferred",
    "snapshot installed",
    "log truncated",
    "torn tail cut",
    "joint membership",
    "membership changed",
    "membership change reverted",
    "replica replaced",
    "damage found",
    "damage repaired",
    "node stopped by its disk",
    "disk full",
    "older disk refused",
    "older disk found by its leader",
    "damage without remedy",
    "refused for overload",
    "snapshot not had",
    "group slept",
    "group woke",
    "read answered",
    "read refused",
    "outcome unknown",
    "retry deduplicated",
    "follower caught up from disk",
    "node paused while it led",
)
"""Required states of the groups layer."""

DEPTH_STATES = (
    "transaction committed",
    "transaction aborted",
    "transaction abandoned",
    "transaction replaced",
    "commit cancelled",
    "told producer_fenced",
    "told transaction_aborted",
    "read through a filter",
    "prices read",
    "price replaced",
    "tombstone taken",
    "prices of a transaction",
    "prices given up",
    "prices left behind",
    "batch thinned out",
)
"""Required states of brokers and fleets with transactions, and with a compacted topic."""
BROKER_STATES = (
    *DEPTH_STATES,
    "replicas compared during faults",
    "leader changed",
    "snapshot installed",
    "log truncated",
    "node stopped by its disk",
    "disk full",
    "wrong disk refused",
    "group slept",
    "group woke",
    "read answered",
    "retry deduplicated",
    "bad message returned",
    "message rejected",
    "message left out for its id",
    "message returned",
    "position committed",
    "topic created and deleted",
    "queue paused",
    "seek of a shared subscription",
    "leadership transferred",
    "soft lease acknowledged",
    "soft lease written down",
    "node paused while it led",
    "damage found",
    "damage repaired",
    "told overloaded",
    "told lease_lost",
    "told outcome_unknown",
    "told unavailable",
    "told timed_out",
    "told storage_full",
)
"""Required states of the brokers layer."""
ONLY_BROKERS = ("told storage_full", "queue paused", "seek of a shared subscription")
"""States that fleets do not reach."""
FLEET_STATES = (
    *(state for state in BROKER_STATES if state not in ONLY_BROKERS),
    "joint membership",
    "membership change reverted",
    "node joined",
    "node joined while links were cut",
    "node joined in bad weather",
    "lone broker has grown",
    "node declared dead",
    "dead node came back",
    "dead node replaced",
    "node removed under load",
    "node removed that nobody is",
    "removed node refused",
    "drain finished under faults",
    "at rest with a drained node",
    "moves paused",
    "move finished under faults",
    "move outlived its leader",
    "move changed on its way",
    "replicas that came later",
    "replica lost",
    "lost replica renewed",
    "machine with a damaged disk replaced",
    "partitions added under load",
    "replicas changed under load",
    "oldest dropped",
    "dead letters",
)
"""Required states of the fleets layer."""
ONLY_EVERYDAY = ("read answered", "position committed", "topic created and deleted")
"""States of client programs that no workload of the queues layer runs."""
QUEUE_STATES = (
    *(state for state in BROKER_STATES if state not in ONLY_EVERYDAY),
    "batch with delivery options stored",
    "message claimed",
    "messages purged",
    "redrive stopped",
    "dead letters removed",
    "message of a topic acknowledged",
    "oldest dropped",
    "dead letters",
)
"""Required states of the queues layer."""
GATEWAY_STATES = (
    "full queue refused",
    "empty queue reported",
    "string replaced",
    "leader changed",
    "snapshot installed",
    "log truncated",
    "refused message counted",
    "pipelined batch refused",
    "single publish repeated",
    "ready messages evicted",
    "cancelled consumer settled",
    "visibility changed",
    "deduplication ids forgotten",
    "log time rewound",
    "classic group rebalanced",
    "partition given to a member",
    "stream entry claimed",
)
ZONE_STATES = (
    "leader changed",
    "log truncated",
    "created with a home",
    "home moved",
    "leader followed its clients",
    "leader moved to its pinned rack",
    "publishes pipelined",
    "publishes pipelined to a full queue",
    "appends pipelined",
    "queue counted through a follower",
    "follower served read_committed",
    "follower served read_uncommitted",
    "follower skipped aborted records",
    "batch opened its transaction in protocol 1",
    "batch opened its transaction in protocol 2",
    "opening batch sent again",
    "Kafka connection got a ticket to forward",
)
STATES = {
    "groups": GROUP_STATES,
    "brokers": BROKER_STATES,
    "fleets": FLEET_STATES,
    "queues": QUEUE_STATES,
    "gateways": GATEWAY_STATES,
    "zones": ZONE_STATES,
    "planned": (
        "leader moved under load",
        "traffic changed zones",
        "leader pinned",
        "leaders displaced",
        "node joined",
        "node drained",
        "node restarted",
        "lease kept",
    ),
    "credit": (
        "undelivered lease requeued",
        "crash with several messages",
        "partition added to a consumer",
        "suspect delivered to an isolating consumer",
    ),
    "order": ("key passed another that waits", "redrive to an ordered subscription"),
    "rates": ("permit lent by another leader", "key held back while another is served"),
    "jobs": (
        "unique job repeated",
        "running job cancelled",
        "job run again",
        "callback released",
        "job forgotten",
    ),
    "fairness": ("backlog overtaken", "retry delayed", "tenant's message dead-lettered"),
    "tiering": (
        "archived record read",
        "archived record leased",
        "download failed",
        "tier trimmed",
        "tier restored",
    ),
}
"""By layer."""
SEEN_WITH_RUNS = dict.fromkeys(STATES, 250)
"""By layer, the minimum number of runs at which a batch must reach every state."""
RARE = (
    "damage without remedy",
    "told storage_full",
    "node removed that nobody is",
    "removed node refused",
    "node joined in bad weather",
)
"""States that only a much larger batch must reach."""
RARE_FACTOR = 10
"""How many times larger that batch is."""


def missed(layer: str, runs: int, faults: Counter[str], states: Counter[str]) -> list[str]:
    """Return the fault kinds and states that never occurred, if the batch is large enough."""
    if runs < SEEN_WITH_RUNS[layer]:
        return []
    many = runs >= RARE_FACTOR * SEEN_WITH_RUNS[layer]
    expected = [state for state in STATES[layer] if many or state not in RARE]
    return [*never(faults, KINDS.get(layer, KINDS["gateways"])), *never(states, expected)]


def never(counts: Counter[str], expected: Iterable[str]) -> list[str]:
    """The names that a batch did not count."""
    return [name for name in expected if not counts[name]]
