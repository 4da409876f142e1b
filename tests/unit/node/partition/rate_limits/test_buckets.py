"""Buckets and permits together, for several partitions."""

from collections import Counter, defaultdict
from random import Random

import pytest

from cluster.model.topic_settings import rate_interval_ns
from node.partition.permit_requests import Grant, PermitRequest
from node.partition.rate_limits import buckets as buckets_module
from node.partition.rate_limits.buckets import NS_PER_S, Buckets
from node.partition.rate_limits.permits import Permits
from tests.rate_oracle import excess

STEP_NS = NS_PER_S // 50


def ask(buckets, now_s, rate, key=b"k", wanted=1_000, partition=0):
    request = PermitRequest("", True, rate_interval_ns(rate), partition, {key: wanted}, {})
    return buckets.serve(request, int(now_s * NS_PER_S))[key]


def run(random, rate, partitions, keys, chance_of_credit, seconds):
    """Return each key's delivery times, and the deliveries by partition."""
    buckets = Buckets(0, is_per_key=len(keys) > 1)
    borrowers = [Permits(rate_interval_ns(rate)) for _ in range(partitions)]
    times_s = defaultdict(list)
    served = Counter()
    for now_ns in range(0, seconds * NS_PER_S, STEP_NS):
        for partition, permits in enumerate(borrowers):
            permits.advance(now_ns)
            for key in keys:
                if not permits.of(key):
                    permits.want(key)
            if (request := permits.begin_request(lambda _: 1_000, now_ns)) is not None:
                asked = PermitRequest("", True, permits.interval_ns, partition, *request)
                permits.end_request(buckets.serve(asked, now_ns), now_ns)
            for key in keys:
                if permits.of(key) and random.random() < chance_of_credit[partition]:
                    times_s[key] += [now_ns / NS_PER_S] * permits.of(key)
                    served[partition] += permits.of(key)
                    permits.use(key, permits.of(key))
    return times_s, served


@pytest.mark.parametrize("seed", range(10))
def test_no_period_exceeds_the_limit_however_consumers_stall(seed):
    random = Random(seed)
    rate = random.choice((0.3, 1, 1.5, 7))
    partitions = random.randint(1, 5)
    chances = [random.choice((0.01, 0.1, 1)) for _ in range(partitions)]
    times_s, _ = run(random, rate, partitions, random.choice(([b""], [b"a", b"b"])), chances, 20)
    assert times_s
    for each in times_s.values():
        assert excess(each, rate, delay_s=0) == 0


@pytest.mark.parametrize("rate", [0.5, 1.5, 200])
def test_partitions_use_the_whole_limit_and_share_it_evenly(rate):
    _, served = run(Random(0), rate, 4, [b""], [1] * 4, 24)
    assert served.total() == pytest.approx(rate * 24, abs=1 + rate / 5)
    assert min(served[partition] for partition in range(4)) >= served.total() // 5


def test_a_partition_that_cannot_use_its_permits_does_not_starve_another():
    _, served = run(Random(0), 0.1, 2, [b""], [0, 1], 60)
    assert served[1] >= 5


def test_new_buckets_have_one_token_and_then_save_those_of_one_second():
    buckets = Buckets(0, is_per_key=True)
    assert ask(buckets, 0, 100).permits == 1
    assert ask(buckets, 60, 100).permits == 100


def test_a_refusal_says_when_the_next_token_is_due():
    buckets = Buckets(0, is_per_key=True)
    assert ask(buckets, 0, 0.25) == Grant(1, 4 * NS_PER_S)
    assert ask(buckets, 3.5, 0.25) == Grant(0, NS_PER_S // 2)
    assert ask(buckets, 4, 0.25).permits == 1


def test_changing_the_rate_refills_nothing():
    buckets = Buckets(0, is_per_key=True)
    assert [ask(buckets, 0, rate).permits for rate in (1, 1_000, 0.1, 1_000)] == [1, 0, 0, 0]


def test_at_the_limit_of_keys_a_new_one_waits_for_a_bucket_to_fill(monkeypatch):
    monkeypatch.setattr(buckets_module, "KEYS_MAX", 2)
    buckets = Buckets(0, is_per_key=True)
    assert [ask(buckets, 0, 0.1, key).permits for key in (b"a", b"b", b"c")] == [1, 1, 0]
    assert ask(buckets, 10, 0.1, b"c").permits == 1
