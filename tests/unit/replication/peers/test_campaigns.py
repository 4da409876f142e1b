"""Concurrent election campaigns are limited; other Raft groups queue for a slot."""

from __future__ import annotations

from random import Random

from replication.peers.campaigns import CampaignLimiter


def test_slots_are_granted_in_order_and_released() -> None:
    campaigns = CampaignLimiter(2, hold_ns=100)
    assert [campaigns.may_start(group, 0) for group in (1, 2, 3, 4)] == [True, True, False, False]
    assert campaigns.may_start(1, 0)
    assert campaigns.next(0) is None
    campaigns.release(2)
    assert not campaigns.may_start(4, 0)  # 3 was there before
    assert campaigns.next(0) == 3
    assert campaigns.next(0) is None
    campaigns.release(4)
    campaigns.release(1)
    assert campaigns.next(0) is None
    assert (campaigns.running, campaigns.waiting) == (1, 0)


def test_first_waiter_takes_a_free_slot_on_retry() -> None:
    campaigns = CampaignLimiter(1, hold_ns=100)
    assert [campaigns.may_start(group, 0) for group in (1, 2)] == [True, False]
    campaigns.release(1)
    assert campaigns.may_start(2, 0)
    assert campaigns.waiting == 0


def test_slots_expire() -> None:
    campaigns = CampaignLimiter(1, hold_ns=100)
    assert campaigns.may_start(1, 0)
    assert campaigns.next_deadline_ns() is None
    assert not campaigns.may_start(2, 50)
    assert campaigns.next_deadline_ns() == 100
    assert campaigns.next(99) is None
    assert campaigns.next(100) == 2
    campaigns.release(1)  # late: the place is 2's now
    assert campaigns.running == 1


def test_slot_limit_holds_and_no_group_starves() -> None:
    for seed in range(30):
        random, campaigns = Random(seed), CampaignLimiter(3, hold_ns=50)
        served: dict[int, None] = {}
        for now_ns in range(0, 2_000, 5):
            group = random.randrange(20)
            if random.random() < 0.5 and campaigns.may_start(group, now_ns):
                served[group] = None
            elif random.random() < 0.3:
                campaigns.release(group)
            while (turn := campaigns.next(now_ns)) is not None:
                served[turn] = None
            assert campaigns.running <= 3
        assert len(served) == 20


def test_urgent_groups_go_first_and_have_a_bounded_reserve() -> None:
    campaigns = CampaignLimiter(1, hold_ns=100)
    assert [campaigns.may_start(group, 0) for group in (1, 2, 3, 4)] == [True, False, False, False]
    assert campaigns.may_start(4, 0, urgent=True)
    assert not campaigns.may_start(3, 0, urgent=True)
    campaigns.release(1)
    assert [campaigns.next(0), campaigns.next(0)] == [3, None]
    campaigns.release(3)
    assert campaigns.next(0) is None
    campaigns.release(4)
    assert campaigns.next(0) == 2
