import random

import pytest

from node.state.redis import stream_idempotence
from node.state.redis.stream_idempotence import Idempotence


@pytest.mark.parametrize("seed", range(5))
def test_agrees_with_a_list_through_snapshots(seed, monkeypatch):
    monkeypatch.setattr(stream_idempotence, "TOKENS_MAX", 7)
    rng, state, now_ms, size = random.Random(seed), Idempotence(), 0, 3
    state.configure(1, size)
    kept = []  # (producer, token, ID, time)
    for step in range(1, 600):
        now_ms += rng.choice([0, 10, 50, 400])
        kept = [row for row in kept if now_ms - row[3] < 1000]
        key = rng.choice([b"p", b"q", b""]), b"%d" % rng.randrange(6)
        expected = next((row[2] for row in kept if row[:2] == key), None)
        assert state.find(*key, now_ms) == expected
        if expected is None:
            state.record(*key, step << 100, now_ms)
            kept.append((*key, step << 100, now_ms))
            evicted = [row for row in kept if row[0] == key[0]][:-size]
            kept = [row for row in kept if row not in evicted][-7:]
        if rng.random() < 0.05:
            previous, size = size, rng.choice([2, 3])
            state.configure(None, size)
            kept = kept if size == previous else []
        if rng.random() < 0.2:
            dumped, state = state.dump(), Idempotence()
            state.load(dumped)
        assert state.describe(now_ms)[:4] == (1, size, len({row[0] for row in kept}), len(kept))
