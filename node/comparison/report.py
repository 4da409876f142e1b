"""Describes the comparisons of replicas for the status, the console and `plait cluster compare`."""

from __future__ import annotations

from msgspec.structs import replace

from cluster.catalogue.comparisons import Mismatch
from cluster.catalogue.machine import Catalogue
from node.comparison.advice import advise_on_replicas
from node.comparison.results import (
    ComparisonStatus,
    KeptCopy,
    LastComparison,
    MismatchState,
    MismatchStatus,
    UnknownGroup,
)
from node.raft_groups.outages import partition_name
from plait.config.data_directory import SHARDS_FOLDER
from replication.storage.diverged import files_pattern

LISTED_MAX = 20
"""The most open mismatches that are listed, and the most groups that could not be compared."""
REPAIRED_LISTED_MS = 7 * 86_400_000
"""How long a repaired mismatch is listed."""


def describe_comparisons(catalogue: Catalogue, now_ms: int) -> ComparisonStatus:
    comparisons = catalogue.comparisons
    # Those that wait for an administrator come first.
    unrepaired = sorted(comparisons.mismatches.values(), key=lambda each: (each.is_rebuilding, each.group))
    repaired = [each for each in comparisons.repaired if now_ms - each.repaired_ms < REPAIRED_LISTED_MS]
    listed = [*unrepaired[:LISTED_MAX], *reversed(repaired)]
    has_replicas = len(catalogue.hosts_by_node()) > 1
    status = ComparisonStatus(
        _describe_last(catalogue, now_ms),
        late=has_replicas and comparisons.is_late(now_ms, catalogue.settings.compare_interval_s),
        mismatched=len(unrepaired),
        found=comparisons.found,
        mismatches=[_describe_mismatch(catalogue, mismatch, now_ms) for mismatch in listed],
    )
    return replace(status, advice=list(advise_on_replicas(status)))


def _describe_last(catalogue: Catalogue, now_ms: int) -> LastComparison | None:
    last = catalogue.comparisons.last
    if last is None:
        return None
    unknown = [UnknownGroup(partition_name(catalogue, group), why) for group, why in sorted(last.reasons.items())]
    age_ms = max(0, now_ms - last.log_time_ms)
    return LastComparison(age_ms, last.equal, last.unreplicated, last.different, last.unknown, unknown)


def _describe_mismatch(catalogue: Catalogue, mismatch: Mismatch, now_ms: int) -> MismatchStatus:
    state: MismatchState = "no majority"
    if mismatch.repaired_ms:
        state = "repaired"
    elif mismatch.is_rebuilding:
        state = "rebuilding"
    return MismatchStatus(
        partition_name(catalogue, mismatch.group),
        mismatch.group,
        state,
        mismatch.index,
        mismatch.sides,
        mismatch.leader,
        mismatch.rebuilt,
        copies=_kept_copies(catalogue, mismatch),
        kept_node=mismatch.kept_node,
        age_ms=max(0, now_ms - mismatch.found_ms),
    )


def _kept_copies(catalogue: Catalogue, mismatch: Mismatch) -> list[KeptCopy]:
    copies = []
    for node_id in sorted({*mismatch.rebuilt, *mismatch.copied}):
        node = catalogue.node(node_id)
        if node is not None:
            shard_folder = f"{SHARDS_FOLDER}/{node.shard}/" if node.shard else ""
            copies.append(KeptCopy(node.host_id, shard_folder + files_pattern(mismatch.group)))
    return copies
