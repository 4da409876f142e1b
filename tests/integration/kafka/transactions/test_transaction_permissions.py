"""Who may use a Kafka producer's transactional id, through the broker's sessions."""

from functools import partial

import pytest

from cluster.auth.principal import Principal
from node.broker import BrokerSession, ProducerEpoch, TransactionKey
from node.broker.kafka.transactional_producers import Committer
from node.coordinator.kafka.group_offsets import GroupOffset
from plait import PermissionDenied, PlaitError
from tests.integration.virtual_logins import secured

denied = partial(pytest.raises, PermissionDenied)
NEW = ProducerEpoch(-1, -1)


@secured
async def test_id_belongs_to_its_user_even_between_transactions(site):
    for name in "ab":
        await site.admin.topic(name)
    await site.user("alice", read="a", write="a")
    native_bob = await site.user("bob", read="b", write="b")
    alice, bob, admin = (BrokerSession(site.broker, Principal(name), "") for name in ("alice", "bob", "admin"))
    key = TransactionKey("tx", *await alice.producers.init("tx", 10_000, NEW))
    await alice.producers.add_partitions(key, [("a", 0)])
    await alice.producers.add_group(key, "readers")
    offsets = [GroupOffset(bob.topology.topic("b").topic_id, 0, 1)]
    for attempt in (
        partial(alice.producers.add_partitions, key, [("b", 0)]),
        partial(alice.producers.commit, key, Committer("readers"), offsets),
        partial(bob.producers.add_partitions, key, [("b", 0)]),
        partial(bob.producers.end, key, False),
    ):
        with denied():
            await attempt()
    await alice.producers.end(key, True)
    assert [len(await each.producers.led_here()) for each in (alice, bob, admin)] == [1, 0, 1]
    for attempt in (partial(bob.producers.describe, "tx"), partial(bob.producers.of_partition, "a", 0)):
        with denied():
            attempt()
    with denied():
        await bob.producers.init("tx", 10_000, NEW)
    with denied():
        async with native_bob.transaction("tx"):
            pass
    assert (await admin.producers.init("tx", 10_000, NEW)).producer_id != key.producer_id
    with pytest.raises(PlaitError):
        await alice.producers.add_partitions(key, [("a", 0)])


@secured
async def test_write_cannot_join_the_transaction_of_another_user(site):
    await site.admin.topic("a")
    for name in ("alice", "bob"):
        await site.user(name, read="a", write="a")
    alice, bob = (BrokerSession(site.broker, Principal(name), "") for name in ("alice", "bob"))
    key = TransactionKey("tx", *await alice.producers.init("tx", 10_000, NEW))
    with denied():
        bob.producers.join_partition(key, "a", 0)
    with denied():  # the coordinator's check, for a producer id of an older release, which names no user
        await site.broker.producers.join_partition(key, "a", 0, "bob").wait()
    await alice.producers.join_partition(key, "a", 0).wait()
    assert alice.producers.join_partition(key, "a", 0).done, "the coordinator is not asked again"
