"""Dead-letter exchanges, through the SDK against simulated nodes."""

from __future__ import annotations

import pytest
import trio

import plait
from cluster.auth.principal import ANONYMOUS, Principal
from cluster.model.dead_letter_counts import read_counts
from node.broker import BrokerSession
from node.broker.exchanges.admin import BindingInfo, ExchangeInfo
from plait.worker.sources import QueueSource
from tests.integration.simulated_cluster import simulate
from tests.integration.virtual_logins import secured
from tests.sampling import sampled

EXPIRING = {"message_ttl_ms": 50, "expired": "dead-letter"}
ADMIN = Principal("admin")


async def declare(session, name, kind, bindings):
    await session.exchanges.declare(ExchangeInfo(name, kind)).wait()
    for queue, key in bindings.items():
        await session.exchanges.bind(BindingInfo(name, queue, routing_key=key)).wait()


async def take(queue, count=1):
    found = []
    with trio.fail_after(120):
        async with queue.consume() as consumer:
            while len(found) < count:
                found.append(await anext(consumer))
                await found[-1].ack()
    return found


async def reject(queue, count=1):
    async with queue.consume(prefetch=1) as consumer:
        for _ in range(count):
            await (await anext(consumer)).reject()


async def drained(queue):
    """Wait until a queue has no backlog and no pending dead letters, and return its discards."""
    with trio.fail_after(120):
        while True:
            backlog, found = await queue.backlog(), await queue.describe()
            if not backlog.records and not found.details["partitions_detail"][0]["dead_letters"]:
                return found.discarded
            await trio.sleep(0.1)


def counts(message):
    return [(each.queue, each.reason, each.count) for each in read_counts(list(message.headers.items()))]


@secured
async def test_every_reason_is_routed_by_the_original_key(site):
    session, client = BrokerSession(site.broker, ADMIN, ""), site.admin
    dead, other = await client.queue("dead"), await client.queue("other")
    await declare(session, "dlx", "topic", {"dead": "eu.*", "other": "us.*"})
    causes = {
        "rejected": {},
        "expired": EXPIRING,
        "overflow": {"max_backlog_records": 1, "overflow": "dead-letter"},
        "max-deliveries": {"max_deliveries": 1},
    }
    for reason, settings in causes.items():
        queue = await client.queue(reason, dead_letter_exchange="dlx", **settings)
        await declare(session, "in", "direct", {reason: f"eu.{reason}"})
        for _ in range(2 if reason == "overflow" else 1):
            await session.exchanges.publish("in", f"eu.{reason}", b"x", [("plait.ttl", b"60000")], "c").wait()
        if reason in ("rejected", "max-deliveries"):
            (message,) = await queue.receive()
            await (message.reject() if reason == "rejected" else message.nack())
        (message,) = await take(dead)
        (count,) = read_counts(list(message.headers.items()))
        assert (count.queue, count.reason, count.exchange, count.ttl_ms) == (reason, reason, "in", 60_000)
        assert message.headers["plait.exchange"] == b"dlx"
        assert message.headers["plait.routing-key"].decode() == count.routing_keys[0] == f"eu.{reason}"
        assert "plait.ttl" not in message.headers
    assert await drained(other) == {}


@secured
async def test_retry_loop_runs_indefinitely_but_a_cycle_without_a_rejection_is_cut(site):
    client = site.admin
    await client.queue("wait", dead_letter_exchange="", dead_letter_routing_key="work", **EXPIRING)
    work = await client.queue("work", dead_letter_exchange="", dead_letter_routing_key="wait")
    await work.publish(b"job")
    await reject(work, 30)
    assert counts((await take(work))[0]) == [("wait", "expired", 30), ("work", "rejected", 30)]
    await work.change(**EXPIRING)
    await work.publish(b"job")
    await trio.sleep(1)
    assert await drained(await client.queue("wait")) == {"dead-letter-cycle": 1}


@secured
async def test_unroutable_dead_letters_are_counted(site):
    for name, exchange in (("a", "missing"), ("b", "amq.direct")):
        queue = await site.admin.queue(name, dead_letter_exchange=exchange, **EXPIRING)
        await queue.publish(b"x")
        assert await drained(queue) == {"dead-letter-unroutable": 1}


@secured
async def test_full_target_keeps_its_dead_letters_and_delays_no_other(site):
    session, client = BrokerSession(site.broker, ADMIN, ""), site.admin
    full, gone = [await client.queue(name, max_backlog_records=1) for name in ("full", "gone")]
    free = await client.queue("free")
    await declare(session, "dlx", "fanout", {"full": "", "gone": "", "free": ""})
    jobs = await client.queue("jobs", dead_letter_exchange="dlx")
    for value in (b"0", b"1", b"2"):
        await jobs.publish(value)
        await reject(jobs)
        assert (await take(free))[0].value == value
    (partition,) = (await jobs.describe()).details["partitions_detail"]
    assert partition["dead_letters"] == 2
    assert partition["dead_letters_problem"].startswith(("full: ", "gone: "))
    await session.exchanges.delete("dlx").wait()
    await jobs.change(dead_letter_exchange=None)
    await gone.delete()
    assert [each.value for each in await take(full, 3)] == [b"0", b"1", b"2"]
    assert await drained(jobs) == {}


@secured
async def test_target_changes_between_a_queue_and_an_exchange(site):
    first, second = await site.admin.queue("first"), await site.admin.queue("second")
    jobs = await site.admin.queue("jobs")
    to_queue = {"dead_letter": "first", "dead_letter_exchange": None, "dead_letter_routing_key": None}
    to_exchange = {"dead_letter": None, "dead_letter_exchange": "", "dead_letter_routing_key": "second"}
    for number, (settings, target) in enumerate([(to_queue, first), (to_exchange, second)] * 2):
        await jobs.change(**settings)
        await jobs.publish(b"%d" % number)
        await reject(jobs)
        assert (await take(target))[0].value == b"%d" % number
    with pytest.raises(plait.SettingInvalid, match="both set"):
        await jobs.change(dead_letter="first")


@secured
async def test_redrive_restores_the_route_within_a_namespace(site):
    await site.admin.create_namespace("shop")
    session, client = BrokerSession(site.broker, ADMIN, "shop"), await site.connect("admin", "shop")
    dead = await client.queue("dead")
    jobs = await client.queue("jobs", dead_letter_exchange="dlx", dead_letter_routing_key="failed")
    await declare(session, "dlx", "direct", {"dead": "failed"})
    await declare(session, "in", "fanout", {"jobs": ""})
    await session.exchanges.publish("in", "new", b"x", [], "c").wait()
    await reject(jobs)
    assert await drained(jobs) == {}
    reader = await site.user("reader", "shop", read="dead")
    with pytest.raises(plait.PermissionDenied, match="write permission on 'jobs'"):
        await (await reader.queue("dead")).redrive()
    assert (await dead.redrive()).moved == 1
    (message,) = await take(jobs)
    assert (message.headers["plait.exchange"], message.headers["plait.routing-key"]) == (b"in", b"new")


@secured
async def test_setting_needs_read_on_the_queue_and_write_on_the_exchange(site):
    user = await site.user("user", configure="*", read="jobs", write="dlx")
    for name, exchange, missing in (
        ("other", "dlx", "read permission on 'other'"),
        ("jobs", "secret", "write permission on exchange 'secret'"),
        ("jobs", "", "write permission on exchange 'amq.default'"),
    ):
        with pytest.raises(plait.PermissionDenied, match=missing):
            await user.queue(name, dead_letter_exchange=exchange)
    jobs = await user.queue("jobs", dead_letter_exchange="dlx")
    await QueueSource("jobs", "jobs.dead", {}).declare(user)  # a worker needs no dead-letter queue of its own
    await jobs.change(dead_letter_routing_key="a")
    await site.admin.change("jobs", dead_letter_exchange="")
    with pytest.raises(plait.PermissionDenied):
        await jobs.change(dead_letter_routing_key="b")


@secured
async def test_exchange_is_in_the_namespace_of_the_client_that_set_it(site):
    settings = {"dead_letter_exchange": "", "dead_letter_routing_key": "dead", "dead_letter_namespace": "other"}
    for client, name in ((site.admin, "unregistered.a"), (await site.connect("admin", "unregistered"), "b")):
        dead, jobs = await client.queue("dead"), await client.queue(name, **settings, **EXPIRING)
        await jobs.publish(b"x")
        assert (await take(dead))[0].value == b"x"
        assert await drained(jobs) == {}


async def _fan_out_through_leader_changes(world):
    values = [b"%d" % number for number in range(90)]
    async with world.client() as client:
        targets = [await client.queue(name) for name in ("a", "b")]
        await declare(BrokerSession(world.nodes[1].broker, ANONYMOUS, ""), "dlx", "fanout", {"a": "", "b": ""})
        jobs = await client.queue("jobs", dead_letter_exchange="dlx", expired="dead-letter")
        async with jobs.producer() as producer:
            for number, value in enumerate(values):
                await producer.send(value, headers={"plait.ttl": b"%d" % (1_000 + 300 * number)})

        def is_sending():
            return any(
                each.leader and each.state.outbox.routed.pending
                for node in world.nodes.values()
                for each in node.replicas.all_partitions()
            )

        for name in ("jobs", "a", "jobs", "jobs"):
            with trio.fail_after(10):
                while not is_sending():  # noqa: ASYNC110 - replicas have no event for it
                    await trio.sleep(0.000_2)
            await trio.sleep(world.random.uniform(0, 0.01))
            world.cut_off(world.leader(name))
            await trio.sleep(3)
            world.internet.heal()
            await trio.sleep(1)
        assert await drained(jobs) == {}
        for target in targets:
            assert [each.value for each in await take(target, len(values))] == values
            assert await drained(target) == {}


@pytest.mark.verify
@pytest.mark.parametrize("seed", sampled(range(8), [0]))
def test_each_target_gets_each_dead_letter_once_across_leader_changes(seed):
    simulate(seed, _fan_out_through_leader_changes)
