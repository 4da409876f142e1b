"""Random pairs of files, beside clients of all five protocols. PLAIT_APPLY_PAIRS sets how many."""

import os
from collections import Counter
from random import Random

import pytest

from tests.integration.definitions.observer import DENIED, WORKS, Observer
from tests.integration.definitions.random_files import USERS, edited, file_of, random_entries, sections_of

PAIRS_PER_SEED = 20
SEEDS = int(os.environ.get("PLAIT_APPLY_PAIRS", "200")) // PAIRS_PER_SEED
FORCED_SHARE = 0.2


def try_edits(site, seed, pairs):
    """Each file is an edit of the last one that was applied. Return how many were accepted, forced and refused."""
    random = Random(seed)
    namespace = f"n{seed}x{pairs}"
    entries = random_entries(random)
    site.put(file_of(entries, namespace))
    try:
        with Observer(site, namespace) as observer:
            return _try_edits(site, namespace, observer, random, entries, pairs)
    finally:
        site.put({"owner": namespace}, "--prune", "--force")
        for user in USERS:
            site.admin.delete_user(namespace + user)


def _try_edits(site, namespace, observer, random, entries, pairs):
    counts = Counter()
    before = observer.observe(sections_of(entries)) | observer.declare(sections_of(entries))
    for _ in range(pairs):
        only_removes = random.random() < 0.4
        new = edited(random, entries, only_removes)
        edit = {
            path: (entries.get(path), new.get(path))
            for path in entries | new
            if entries.get(path, 0) != new.get(path, 0)
        }
        report = site.apply(file_of(new, namespace), "--prune")
        assert all("without mappings" in error["message"] for error in report["errors"]), report

        if not report["refused"]:
            counts["accepted"] += 1
            after = observer.observe(sections_of(new)) | observer.declare(sections_of(entries))
            lost = [name for name in before if before[name] == WORKS != after.get(name)]
            if _may_leave_an_alternate(entries, edit):
                lost = [name for name in lost if " reaches " not in name]
            assert not lost, f"{edit} broke {lost} in {sections_of(entries)}"
            gained = [name for name in before if before[name] == DENIED and after[name] == WORKS]
            assert not (only_removes and gained), f"{edit} allowed {gained} in {sections_of(entries)}"
        elif report["errors"] or random.random() > FORCED_SHARE:
            counts["refused"] += 1
            continue
        else:
            counts["forced"] += 1
            site.put(file_of(new, namespace), "--prune", "--force")
            after = observer.observe(sections_of(new))
        entries = new
        before = after | observer.declare(sections_of(entries))
    assert not site.apply(file_of(entries, namespace), "--prune")["changes"]
    return counts


def _may_leave_an_alternate(entries, edit):
    """A new binding may take a message from an alternate exchange. It must then reach another queue."""
    adds_binding = any(path[0] in ("exchanges", "queues") and len(path) in (2, 4) for path in edit)
    return adds_binding and "alternate-exchange" in str(entries)


def test_a_few_edits_harm_nobody_unless_forced(site):
    counts = try_edits(site, seed=0, pairs=6)
    assert 0 < counts["accepted"] < 6


@pytest.mark.verify
@pytest.mark.parametrize("seed", range(SEEDS))
def test_edits_harm_nobody_unless_forced(site, seed):
    counts = try_edits(site, seed, PAIRS_PER_SEED)
    print(dict(counts))
    assert counts["accepted"]
