"""Derives the requests of the upgrade test from the declared feature levels.

Rule: each part that a release lacks is refused, has a fallback, or has a reason why no client can cause it.
`plan_for` raises for a part that has none of these.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from itertools import product

from tests.compat.new_features import fallbacks, refusals
from tests.compat.new_features.fallbacks import Fallback
from tests.compat.new_features.refusals import Refusal, Sample
from tests.compat.new_features.routes import Routes
from tests.levels.declarations import Declared

UNKNOWN_CHARACTER = "fair_by ?with a character that the node's Python does not know"
SAMPLES = [
    Sample("fair_by", "key"),
    Sample(UNKNOWN_CHARACTER, "header:\u0378"),  # no version of Unicode assigns it
    Sample("leader_rack", "a"),
    Sample("strict_priorities", True),
    Sample("delayed-retry-type", "all", required={"delayed-retry-min": 1_000}),
    Sample("delayed-retry-min", 1_000),
    Sample("delayed-retry-max", 2_000),
    Sample("audience_claim", "client_id"),
    Sample("expand_claim", True),
    Sample("kubernetes", True),
    Sample("background_delay_ms", 20),
    Sample("leader_locality_s", 600),
    Sample("load_imbalance_percent", 500),
    Sample("silence_ms", 3_000),
    Sample("slow_host_ms", 5_000),
    Sample("compare_interval_s", 7_200),
    Sample("moves_paused", 1),
    Sample("follower_reads", 0),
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

REFUSED = {
    "catalogue ChangeMirrors": refusals.MIRROR,
    "catalogue SetOwnedItems": refusals.OWN_ITEMS,
    "catalogue RequestComparison": refusals.COMPARE,
    "partition redrive fields keeps_schedule": refusals.RESTORE_INTO_QUEUE,
}

FALLBACKS: dict[Fallback, list[str]] = {
    fallbacks.set_passwords: [
        "catalogue CreateAccount password_hash ?with SHA-512",
        "catalogue ChangePassword password_hash ?with SHA-512",
        "catalogue PutAccount password_hash ?with SHA-512",
        "catalogue RotatePassword password_hash ?with SHA-512",
    ],
    fallbacks.set_kafka_credential: ["catalogue SetCredential password_hash ?with SHA-512"],
    fallbacks.log_in_with_imported_hash: ["catalogue UpgradePassword password_hash ?with SHA-512"],
    fallbacks.apply_users_and_permissions: [
        "catalogue PutAccountKeepingLogins password_hash ?with SHA-512",
        "catalogue ReplacePermissions",
    ],
    fallbacks.resize: [
        "catalogue ResizeSpreadTopic",
        "partition hold_for_resize",
        "partition release_resize_hold",
    ],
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
    fallbacks.describe_lag: ["rpc CountUnreadRpc"],
    fallbacks.nack_with_delayed_retry: [
        "catalogue CreateLocalTopic",
        "partition nack",
        "partition configure rules retry_type",
        "partition configure rules retry_min_ms",
        "partition configure rules retry_max_ms",
        "rpc WitnessedCountsRpc",
    ],
    fallbacks.get_dead_letter: ["rpc PendingDeadLettersRpc"],
    fallbacks.send_to_sqs_groups: ["partition configure rules fair_by"],
    fallbacks.subscribe: ["partition create rules fair_by"],
    fallbacks.redrive_to_queue: ["partition redrive fields target_has_delay"],
    fallbacks.pipeline_and_nack_in_redis: [
        "entry HAS_STAMP stamp request ?with a predecessor",
        "partition apply keeps_order",
        "rpc PipelinedAppendRpc",
    ],
    fallbacks.transact_in_kafka: ["partition begin_checked", "rpc VerifyParticipantRpc"],
    fallbacks.commit_and_delete_kafka_groups: ["coordinator DeleteGroup unstages ?set", "rpc WasRestoredRpc"],
    fallbacks.read_kafka_in_a_rack: ["rpc ServeReadersRpc"],
    fallbacks.read_offsets_topic: ["rpc ReadOffsetLogRpc"],
    fallbacks.wait_in_redis: ["rpc CountSyncedRpc"],
    fallbacks.pipeline_in_redis: ["rpc SequenceRpc", "rpc UnrepeatableSequenceRpc"],
}
"""The parts that a node would use for each request, if the cluster allowed them."""

NO_CLIENT: dict[str, list[str]] = {
    "The controller or a partition's leader proposes it on its own.": [
        "catalogue ExplainedMove",
        "catalogue SetHomes",
        "catalogue RecordComparison",
        "catalogue RecordMismatch",
        "catalogue RecordRepair",
    ],
    "It needs a mismatch, which only a comparison records.": ["catalogue KeepReplica"],
    "Below its level, a node tells the mirror to do without.": [
        "catalogue ApproveFinish",
        "catalogue RecordCopiedGroups",
    ],
    "A node proposes it when it starts.": ["catalogue EnableAuthentication password_hash ?with SHA-512"],
    "Only old logs have the command.": ["catalogue PutUser password ?with SHA-512"],
    "Only Kafka and SQS send the command, and they have no name for this setting.": [
        "catalogue ChangeTopicIf settings fair_by",
        f"catalogue ChangeTopicIf settings {UNKNOWN_CHARACTER}",
        "catalogue ChangeTopicIf settings leader_rack",
        "catalogue ChangeTopicIf settings strict_priorities",
    ],
    "It follows from a queue's setting, which the catalogue refuses.": [
        "partition configure rules strict_priorities"
    ],
    "A subscription has no such setting.": [
        "partition create rules strict_priorities",
        "partition create rules retry_type",
        "partition create rules retry_min_ms",
        "partition create rules retry_max_ms",
    ],
    "It needs a mirror's claim, which the catalogue refuses.": [
        "partition claim",
        "partition expect_batch",
        "partition finish",
        "partition plan_return",
        "partition skip_to",
        "rpc ClaimMirrorRpc",
        "rpc CopyPageRpc",
        "rpc DescribeMirrorRpc",
        "rpc FinishMirrorRpc",
        "rpc PlanReturnRpc",
    ],
    "It is part of a restore. An upgraded node refuses every restore, and the test always sends RESTORE.": [
        "catalogue RestoreSpreadTopic",
        "partition set_origin",
        "rpc DescribeImportRpc",
        "rpc TrimImportRpc",
    ],
    "Below its level, a node sends the producer to its coordinator. See zones/test_transactions.py.": [
        "rpc AddToTransactionRpc",
        "rpc CompleteTransactionRpc",
        "rpc InitProducerRpc",
        "rpc StageGroupOffsetsRpc",
        "rpc TicketRpc",
        "rpc TransactionOwnerRpc",
    ],
    "It is for Kafka's transaction protocol 2, which librdkafka lacks. See zones/test_transactions.py.": [
        "rpc JoinWithUsualGroupsRpc",
        "rpc NoteRegistrationRpc",
    ],
    "Below its level, a node makes no claims. See test_access_upgrade.py.": [
        "catalogue ClaimGroup",
        "catalogue ReleaseGroups",
    ],
    "Only 0.5.0 sends it.": [
        "rpc BeginWithParticipantsRpc",
    ],
    "An archive's writer uses it once the cluster offers it. See test_archive_upgrade.py.": [
        "catalogue RecordClaim",
        "catalogue RecordCheckpoint",
    ],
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
