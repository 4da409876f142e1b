"""KIP-848 heartbeats on broker-assigned groups."""

from dataclasses import dataclass, field, replace
from random import Random

import pytest

from cluster.consumer_groups import membership
from cluster.consumer_groups.commands import LeaveGroup
from cluster.consumer_groups.kafka.consumer_protocol import (
    Heartbeat,
    apply_heartbeat,
    decode_heartbeat,
    encode_heartbeat,
    status_if_unchanged,
)
from cluster.consumer_groups.limits import LIMITS
from cluster.consumer_groups.membership import GroupMembership
from plait.wire.errors import LimitReached, StaleGeneration
from replication.machine.interface import run_steps

SIZES = {1: 5, 2: 5, 3: 1}


def send(groups, member, epoch, now_ms=1, **fields):
    """Handle a heartbeat as the leader does, and check that a skipped one would have changed nothing."""
    if epoch == 0:
        fields = {"rebalance_ms": 1_000, "topics": [(1, SIZES[1])]} | fields
    heartbeat = decode_heartbeat(encode_heartbeat(Heartbeat("g", member, epoch, log_time_ms=now_ms, **fields)))
    before, expected = run_steps(groups.snapshot()), status_if_unchanged(groups, heartbeat)
    status, _ = apply_heartbeat(groups, heartbeat)
    if expected is not None:
        assert (status, run_steps(groups.snapshot())) == (expected, before)
    return status


def restored(groups):
    copy = GroupMembership()
    run_steps(copy.restore(run_steps(groups.snapshot())))
    assert vars(copy) | {"_views": None} == vars(groups) | {"_views": None}
    return copy


@dataclass
class Client:
    """Like the real clients, it reports its partitions only after a change or a lost response."""

    member: str
    instance_id: str | None
    assignor: str
    epoch: int = 0
    owned: list = field(default_factory=list)
    must_report: bool = False

    def poll(self, groups, random, lose_response=False, resubscribe=False):
        fields = {"owned": self.owned} if self.must_report else {}
        if resubscribe or not self.epoch:
            topics = sorted(random.sample(sorted(SIZES.items()), random.randint(1, 3)))
            fields |= {
                "topics": topics,
                "topic_names": [str(each) for each, _ in topics],
                "assignor": self.assignor,
            }
        status = send(groups, self.member, self.epoch, instance_id=self.instance_id, **fields)
        self.must_report = lose_response or status.partitions != self.owned
        if not lose_response:
            self.epoch, self.owned = status.epoch, status.partitions


@pytest.mark.parametrize("seed", range(12))
def test_random_histories_never_share_a_partition_and_converge(seed):
    random, groups, clients = Random(seed), GroupMembership(), {}
    for step in range(150):
        slot, action = random.randrange(5), random.random()
        client = clients.get(slot)
        if client is None:
            instance_id = f"instance-{slot}" if slot < 2 else None
            client = clients[slot] = Client(f"m{step}", instance_id, random.choice(["range", "uniform"]))
            client.poll(groups, random)
        elif action < 0.1:
            send(groups, client.member, -2 if client.instance_id else -1, instance_id=client.instance_id)
            del clients[slot]
        elif action < 0.15:
            client.epoch, client.owned = 0, []
        else:
            client.poll(groups, random, lose_response=action < 0.3, resubscribe=action > 0.85)
        owned = [partition for each in clients.values() for partition in each.owned]
        assert len(owned) == len(set(owned))
        groups = restored(groups)
    group = groups.group("g")
    for suspended in set(group.members) - {each.member for each in clients.values()}:
        groups.leave(LeaveGroup("g", suspended, True, 1))
    for client in list(clients.values()) * 4:
        client.poll(groups, random)
    assert group.state == "Stable"
    assert {partition: each.member for each in clients.values() for partition in each.owned} == group.targets


def test_a_member_that_keeps_a_revoked_partition_is_removed_after_its_rebalance_timeout():
    groups = GroupMembership()
    first, second = send(groups, "a", 0), send(groups, "b", 0)
    told = send(groups, "a", first.epoch, now_ms=5_000)
    assert not send(groups, "a", told.epoch, now_ms=6_000, owned=first.partitions).is_stable
    assert send(groups, "b", second.epoch).partitions == []
    assert isinstance(send(groups, "a", told.epoch, now_ms=6_001), StaleGeneration)
    assert send(groups, "b", second.epoch).partitions == first.partitions


def test_the_range_assignor_splits_equal_topics_alike():
    groups = GroupMembership()
    for member in "abc":
        send(groups, member, 0, assignor="range", topics=[(1, 5), (2, 5)])
    targets = groups.group("g").targets
    assert [["".join(targets[topic, number] for number in range(5))] for topic in (1, 2)] == [["aabbc"]] * 2


def test_subscriptions_are_bounded_and_leaving_frees_the_space(monkeypatch):
    monkeypatch.setattr(membership.GroupMembership, "limits", replace(LIMITS, profiles_bytes=150))
    groups = GroupMembership()
    send(groups, "a", 0, regex="x" * 100)
    before = run_steps(groups.snapshot())
    with pytest.raises(LimitReached, match="bytes of subscriptions"):
        send(groups, "b", 0, regex="x" * 100)
    assert run_steps(groups.snapshot()) == before
    send(groups, "a", -1)
    assert send(groups, "b", 0, regex="x" * 100).partitions
