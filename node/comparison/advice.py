"""Says what to do about replicas that differ."""

from __future__ import annotations

from collections.abc import Iterator

from node.advice import Advice, Step
from node.comparison.results import ComparisonStatus, MismatchStatus
from plait.common.plural import name_nodes, plural
from plait.common.times import describe_age

ADVISED_MAX = 8
"""The most mismatches that get advice, because the status must fit in one response."""
_COMPARE = ["cluster", "compare"]


def advise_on_replicas(status: ComparisonStatus) -> Iterator[Advice]:
    advised = status.mismatches[:ADVISED_MAX]
    yield from map(_on_mismatch, advised)
    if others := status.mismatched - sum(mismatch.state != "repaired" for mismatch in advised):
        title = f"The replicas of {plural(others, 'more partition')} differ"
        yield Advice("error", title, "They are listed once those above are repaired.")
    if status.late:
        text = "No comparison has covered every replica for too long."
        yield Advice("warning", "Some replicas have not been compared", text, [Step("To compare them", _COMPARE)])


def _on_mismatch(mismatch: MismatchStatus) -> Advice:
    sides = " against ".join(map(name_nodes, mismatch.sides))
    found = f"Found {describe_age(mismatch.age_ms // 1_000)} ago: {sides}."
    if mismatch.state == "repaired":
        return Advice("info", f"The replicas of {mismatch.partition} differed", f"{found} {_outcome(mismatch)}")
    title = f"The replicas of {mismatch.partition} differ"
    if mismatch.state == "rebuilding":
        text = (
            f"{found} The replica on {name_nodes(mismatch.rebuilt)} does not serve while it is rebuilt. Keep its "
            "node running, with free disk space."
        )
        return Advice("error", title, text, [Step("To wait for the repair", _COMPARE)])
    if mismatch.kept_node:
        text = (
            f"{found} They will be rebuilt from node {mismatch.kept_node}, as chosen, once all are reachable. "
            "Start any node that is down."
        )
        return Advice("error", title, text)
    text = (
        f"{found} No majority agrees, so nothing is rebuilt. If a replica's node is down, start it first. "
        f"Otherwise choose the replica from which the others are rebuilt. Node {mismatch.leader} last led, so "
        "clients have seen its state."
    )
    choices = [
        Step(f"To keep the replica on node {node}", [*_COMPARE, f"--keep={mismatch.partition}={node}"])
        for side in mismatch.sides
        for node in side
    ]
    return Advice("error", title, text, choices)


def _outcome(mismatch: MismatchStatus) -> str:
    choice = f" from node {mismatch.kept_node}, as chosen" if mismatch.kept_node else ""
    sentences = [f"They were repaired{choice}." if mismatch.rebuilt else "They are equal again."]
    sentences.append("Replicas should never differ, so please report this.")
    if mismatch.copies:
        places = ", ".join(f"{copy.files} on node {copy.node}" for copy in mismatch.copies)
        sentences.append(f"The old state is in {places}, which you can delete once nobody needs it.")
    return " ".join(sentences)
