"""Derives the requests of the upgrade test from the declared feature levels.

Rule: each part that a release lacks is refused, has a fallback, or has a reason why no client can cause it.
`plan_for` raises for a part that has none of these.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from itertools import product

from tests.compat.new_features import fallbacks, jobs, refusals
from tests.compat.new_features.fallbacks import Fallback
from tests.compat.new_features.refusals import Refusal, Sample
from tests.compat.new_features.routes import Routes
from tests.levels.declarations import Declared

SAMPLES: list[Sample] = [
    Sample("max_deliver_records_per_s", 5),
    Sample("max_deliver_records_per_s ?with a decimal point", 0.5),
    Sample("max_deliver_records_per_key_per_s", 2),
    Sample("ordered", True),
    Sample("keep_jobs_ms", 60_000),
    Sample("keep_jobs_bytes", 1_000_000),
]
"""A value for each new setting, key and class of values."""
NO_SAMPLE = Sample("command", None)
"""For a request that is new as a whole."""

REFUSED_KEYS = {
    "catalogue CreateTopic settings": refusals.CREATE_QUEUE,
    "catalogue CreateOwnedTopic settings": refusals.CREATE_OWNED_QUEUE,
    "catalogue CreateLocalTopic settings": refusals.CREATE_LOCAL_QUEUE,
    "catalogue ChangeTopic settings": refusals.CHANGE_QUEUE,
    "catalogue RestoreTopic settings": refusals.RESTORE_QUEUE,
    "catalogue RestoreSpreadTopic settings": refusals.RESTORE_QUEUE,
    "catalogue Subscribe settings": refusals.SUBSCRIBE,
    "catalogue ChangeSubscription settings": refusals.CHANGE_SUBSCRIPTION,
    "catalogue PutPolicy definition": refusals.PUT_POLICY,
    "catalogue PutPolicies policies definition": refusals.PUT_POLICIES,
    "catalogue PutIssuer fields": refusals.PUT_ISSUER,
    "catalogue ChangeClusterSettings values": refusals.SET_CLUSTER_SETTING,
    "catalogue ChangeClusterSettings reset": refusals.RESET_CLUSTER_SETTING,
}
"""The routes to a field that holds settings or keys. Each of its new keys is sent by all of them."""

REFUSED: dict[str, list[Refusal]] = {
    "entry HAS_ATTRIBUTES attributes job": jobs.ENQUEUE,
    "rpc JobRpc": jobs.LOOK_UP,
    "rpc ListJobsRpc": jobs.LIST,
}
"""The requests for each command that is new as a whole."""

FALLBACKS: dict[Fallback, list[str]] = {
    fallbacks.resize: ["partition hold_for_resize", "partition release_resize_hold"],
    fallbacks.deduplicate_in_two_partitions: [
        "entry DEDUPLICATES_ANYWHERE",
        "partition claim_dedup_ids",
        "partition find_dedup_ids",
    ],
    fallbacks.trim_acked_in_redis: ["rpc FindUnreadRpc"],
    fallbacks.transact_in_redis: [
        "entry HAS_STAMP stamp program",
        "partition run",
        "rpc CheckWritableRpc",
        "rpc RunRpc",
    ],
    fallbacks.crash_with_two_messages: [
        f"partition {command} budget_or_loss blame =6"
        for command in ("consumer_gone_step", "due_step", "node_restarted_step")
    ],
    jobs.work_on_a_job: [
        "entry HAS_OUTCOMES",
        "partition report_progress",
        "partition settle_jobs",
        "rpc SettleJobsRpc",
    ],
    jobs.enqueue_in_django: ["entry HAS_ATTRIBUTES attributes job"],
    fallbacks.read_several_streams: ["rpc GlanceRpc"],
    fallbacks.describe_lag: ["rpc CountUnreadRpc"],
    fallbacks.limit_the_rate: ["rpc BorrowPermitsRpc"],
    fallbacks.postpone: ["partition release delay_ms"],
}
"""The parts that a node would use for each request, if the cluster allowed them."""

_NEW_RATES = ("max_deliver_records_per_key_per_s", "max_deliver_records_per_s ?with a decimal point")
NO_CLIENT: dict[str, list[str]] = {
    "No AMQP argument sets a rate limit.": [f"catalogue CreateLocalTopic settings {rate}" for rate in _NEW_RATES],
    "Only a worker's conditional change has it, and the worker logs a refusal instead of failing.": [
        f"catalogue ChangeTopicIf settings {rate}" for rate in _NEW_RATES
    ],
    "The catalogue refuses the subscription's setting first.": [
        f"partition {command} rules {rule}"
        for command in ("configure", "create")
        for rule in ("interval_ns", "key_interval_ns", "ordered")
    ],
    "Only an ordered subscription has them.": ["partition apply_filter keys"],
    "Below its level, a node makes no claims. See test_access_upgrade.py.": [
        "catalogue ClaimGroup",
        "catalogue ReleaseGroups",
    ],
    "Below its level, a node keeps no leases. See test_kept_leases.py.": [
        "partition adopt",
        "partition consumer_gone_step budget_or_loss blame =7",
        "partition due_step budget_or_loss blame =7",
        "partition node_restarted_step budget_or_loss blame =7",
    ],
    "Below its level, a node gives a worker's consumer a plain id.": [
        f"partition {command} consumer ?that isolates"
        for command in ("attach", "claim_idle", "lease", "make_durable")
    ],
    "Only a worker sends it, after two crashes, and ignores a refusal. See test_crash_blame.py.": [
        "partition mark_alone"
    ],
    "A cancel or a retry first looks the message up, and that is refused.": [
        "partition cancel",
        "partition hasten",
        "partition redrive fields offset",
        "rpc RetryJobRpc",
    ],
    "Only a partition that has had jobs asks for it.": [
        "partition forget_jobs",
        "partition release_held",
        "rpc AwaitJobsRpc",
    ],
    "No AMQP argument or SQS attribute says how long jobs are kept.": [
        f"catalogue {command} settings {setting}"
        for command in ("CreateLocalTopic", "ChangeTopicIf")
        for setting in ("keep_jobs_ms", "keep_jobs_bytes")
    ],
    "Only a cluster below the floor gets it. See test_full_stop.py.": ["catalogue ActivateWithoutOldNodes"],
}
"""By reason, the parts that no request causes in a mixed cluster."""


@dataclass(frozen=True)
class Request:
    name: str
    refusal: Refusal
    sample: Sample

    def prepare(self, via: Routes) -> None:
        if self.refusal.prepare is not None:
            self.refusal.prepare(via, self.name, self.sample)

    def send(self, via: Routes) -> None:
        self.refusal.send(via, self.name, self.sample)


RESTORE = Request("restored", refusals.RESTORE_PLAIN_QUEUE, NO_SAMPLE)
"""A backup may hold anything that its release knows, so a restore needs the newest level."""


@dataclass
class Plan:
    refused: list[Request] = field(default_factory=list)
    fallbacks: list[Fallback] = field(default_factory=list)


def new_parts(declarations: list[Declared], level: int) -> list[str]:
    """Name the parts above `level`. A part that is as new as what contains it needs no request of its own."""
    levels = {(each.log, each.command, *each.path): each.level for each in declarations}
    names = []
    for place, needed in levels.items():
        outer_levels = [levels.get(place[:length], 0) for length in range(len(place))]
        if needed > max(level, *outer_levels):
            names.append(" ".join(place))
    return names


def plan_for(parts: list[str]) -> Plan:
    """Raises LookupError for a part that the tables lack."""
    plan = Plan()
    explained = {part for listed in NO_CLIENT.values() for part in listed}
    for part in parts:
        refused = _refused_requests(part)
        falling_back = [fallback for fallback, listed in FALLBACKS.items() if part in listed]
        if not (refused or falling_back or part in explained):
            raise LookupError(f"the upgrade test has no request for {part!r}; add one to {__name__}, or a reason")
        plan.refused += refused
        plan.fallbacks += [fallback for fallback in falling_back if fallback not in plan.fallbacks]
    return plan


def _refused_requests(part: str) -> list[Request]:
    pairs = [(refusal, NO_SAMPLE) for refusal in REFUSED.get(part, [])]
    for holder, sample in product(REFUSED_KEYS, SAMPLES):
        if part == f"{holder} {sample.path}":
            pairs += [(refusal, sample) for refusal in REFUSED_KEYS[holder] if refusal.suits(sample)]
    command = part.split()[1]
    return [
        Request(f"{command}-{refusal.send.__name__}-{sample.label}", refusal, sample) for refusal, sample in pairs
    ]
