"""The rules of a verdict, over every way in which up to five replicas can answer."""

from itertools import product

import pytest

from cluster.catalogue.comparisons import Mismatch
from node.comparison.verdict import GroupHashes, ReplicaHash, judge

MEMBERSHIPS = {
    "two voters": ([[1, 2]], 2),
    "one voter and a learner": ([[1]], 2),
    "three voters": ([[1, 2, 3]], 3),
    "one voter and two learners": ([[1]], 3),
    "three voters and two learners": ([[1, 2, 3]], 5),
    "five voters": ([[1, 2, 3, 4, 5]], 5),
    "joint": ([[1, 2, 3], [1, 4, 5]], 5),
}


def is_majority(voter_sets, nodes):
    return len(nodes) > 1 and all(2 * len(nodes & set(voters)) > len(voters) for voters in voter_sets)


@pytest.mark.parametrize(("voter_sets", "size"), MEMBERSHIPS.values(), ids=MEMBERSHIPS)
def test_only_a_majority_or_a_choice_overrules_a_replica(voter_sets, size):
    voters = {voter for voters in voter_sets for voter in voters}
    for answers in product([b"a", b"b", b"c", b""], repeat=size):
        digests = dict(enumerate(answers, 1))
        replicas = [ReplicaHash(node, node, "1.0", digest, "why") for node, digest in digests.items()]
        sides = {digest: {node for node in digests if digests[node] == digest} for digest in set(answers) - {b""}}
        silent = {node for node in digests if not digests[node]}
        majority = next((side for side in sides.values() if is_majority(voter_sets, side)), None)
        for kept in (0, 1, size):
            verdict = judge(
                GroupHashes(1, 1, 9, voter_sets, replicas), Mismatch(7, 0, list(digests), kept_node=kept)
            )
            rebuilt = {replica.node for replica in verdict.rebuilds}

            assert (verdict.outcome == "equal") == (len(sides) == 1 and not silent)
            assert (verdict.outcome == "different") == (len(sides) > 1)
            if not kept:
                assert bool(rebuilt) == (len(sides) > 1 and majority is not None)
            elif kept not in voters:
                assert not rebuilt
            if rebuilt:
                source = sides[digests[kept]] if kept in voters else majority
                assert not rebuilt & (source | silent)
                assert verdict.successor in source & voters
                assert rebuilt == {1} or 1 in source | silent
                assert source == majority or voters <= source or (len(rebuilt) == 1 and not silent & voters)


def test_group_without_a_leader_is_unknown():
    assert judge(GroupHashes(leader=0)).outcome == "unknown"
