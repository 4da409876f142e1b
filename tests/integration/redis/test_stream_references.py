"""Deletes and trims that take account of consumer groups, with redis-py."""

import random

import pytest


def fill(client, key, count):
    pipeline = client.pipeline(transaction=False)
    for number in range(1, count + 1):
        pipeline.xadd(key, {"data": number}, id=f"{number}-0")
    pipeline.execute()


def numbers(ids):
    return [int(each.partition(b"-")[0]) for each in ids]


def stored(client, key):
    return numbers(entry_id for entry_id, _ in client.xrange(key))


def pending(client, key, group):
    return numbers(row["message_id"] for row in client.xpending_range(key, group, "-", "+", 10_000))


def test_entry_is_deleted_when_the_last_group_acknowledges_it(client, key):
    fill(client, key, 3)
    for group in "gh":
        client.xgroup_create(key, group, 0)
    client.xreadgroup("g", "c", {key: ">"})
    assert client.xackdel(key, "g", "1-0", "1-0", "9-0", ref_policy="ACKED") == [2, -1, -1]
    assert client.xdelex(key, "1-0", ref_policy="ACKED") == [2]
    client.xreadgroup("h", "c", {key: ">"})
    assert client.xackdel(key, "h", "1-0", ref_policy="ACKED") == [1]
    assert client.xdelex(key, "2-0", "2-0") == [1, -1]
    assert client.xackdel(key, "g", "3-0", ref_policy="DELREF") == [1]
    assert (stored(client, key), pending(client, key, "g"), pending(client, key, "h")) == ([], [2], [2])
    assert client.xdelex(key, "2-0", ref_policy="DELREF") == [-1]
    assert pending(client, key, "h") == []
    assert client.xackdel(key, "none", "2-0") == client.xdelex(f"{key}-none", "2-0") == [-1]


@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.verify) for seed in range(2, 12))])
def test_trims_agree_with_a_model(client, key, seed):
    """Enough entries are pending that a trim takes several steps."""
    rng, total = random.Random(seed), 900
    fill(client, key, total)
    live, cursors, held = list(range(1, total + 1)), {}, {}
    for group in "gh":
        cursors[group] = rng.randint(700, total)
        client.xgroup_create(key, group, 0)
        client.xreadgroup(group, "c", {key: ">"}, count=cursors[group])
        acked = set(rng.sample(range(1, cursors[group] + 1), 400))
        client.xack(key, group, *acked)
        held[group] = set(range(1, cursors[group] + 1)) - acked
    for ref in ["ACKED", "ACKED", "KEEPREF", "ACKED", "DELREF", "ACKED", "DELREF"]:
        excess, by_id = rng.randint(0, len(live) // 2), rng.random() < 0.5
        removable = [
            number
            for number in live
            if ref != "ACKED" or all(number <= cursors[group] and number not in held[group] for group in "gh")
        ]
        removed = {number for number in removable[:excess] if not by_id or number < live[excess]}
        threshold = {"minid": live[excess]} if by_id else {"maxlen": len(live) - excess}
        assert client.xtrim(key, approximate=False, ref_policy=ref, **threshold) == len(removed)
        live = [number for number in live if number not in removed]
        assert stored(client, key) == live
        for group in "gh":
            held[group] -= removed if ref == "DELREF" else set()
            assert pending(client, key, group) == sorted(held[group])


def test_append_trims_only_acknowledged_entries(client, key):
    fill(client, key, 4)
    client.xgroup_create(key, "g", 0)
    client.xreadgroup("g", "c", {key: ">"}, count=3)
    client.xack(key, "g", "2-0", "3-0")
    client.xadd(key, {"data": 5}, id="5-0", maxlen=1, approximate=False, ref_policy="ACKED")
    assert stored(client, key) == [1, 4, 5]
