"""Fair queues and subscriptions through the SDK. tests/unit/node/dispatch/test_fair_order.py has the order."""

import pytest

import plait
from node.partition.consuming import tenant_scan
from plait import Message
from tests.integration.clusters import running_cluster
from tests.integration.monitoring.stuck_helpers import reports


def messages(tenants):
    return [Message(name.encode(), key=name.encode(), headers={"tenant": name}) for name in tenants]


async def work(source, count):
    done = ""
    for _ in range(count):
        (message,) = await source.receive(1, wait_s=30)
        done += message.value.decode()
        await message.ack()
    return done


async def until_listed(queue, tenant):
    while tenant not in [each["tenant"] for each in (await queue.describe()).tenants]:
        pass


@pytest.fixture
async def client(plait_broker):
    async with plait_broker.connect() as connected:
        yield connected


@pytest.mark.parametrize("settings", [{"fair_by": "key"}, {"fair_by": "header:tenant", "leases": "soft"}])
async def test_a_consumer_gets_the_tenants_in_turns(client, settings):
    queue = await client.queue("jobs", **settings)
    await queue.publish_many(messages("aaaabbc"))
    assert (await queue.describe()).tenants[0] == {"tenant": "a", "ready": 4, "leased": 0}
    done = b""
    async with queue.consume(prefetch=1) as consumer:
        for _ in range(7):
            message = await anext(consumer)
            done += message.value
            await message.ack()
    assert done == b"abcabaa"
    assert (await queue.describe()).tenants == []


async def test_the_setting_applies_to_stored_messages(client):
    queue = await client.queue("jobs")
    await queue.publish_many(messages("a" * 20 + "bbbb"))
    await queue.change(fair_by="key")
    assert await work(queue, 4) == "abab"
    await queue.change(fair_by=None)
    assert await work(queue, 4) == "aaaa"


@pytest.mark.parametrize("value", ["tenant", "header:", "header: tenant", "", 5, True])
async def test_an_invalid_setting_says_what_to_write(client, value):
    with pytest.raises(plait.SettingInvalid, match="key or header:NAME"):
        await client.queue("jobs", fair_by=value)


async def test_dead_letters_keep_their_tenant(client):
    dead = await client.queue("dead", fair_by="header:tenant")
    queue = await client.queue("jobs", dead_letter="dead")
    await queue.publish_many(messages("aaab"))
    for message in await queue.receive(4):
        await message.reject()
    await until_listed(dead, "b")
    assert await work(dead, 4) == "abaa"


async def test_a_subscription_is_fair_by_itself_and_after_a_seek(client):
    topic = await client.topic("events")
    await topic.publish_many(messages("aaaabb"))
    await topic.create_subscription("fair", fair_by="key")
    await topic.create_subscription("plain")
    assert await work(topic.shared_subscription("fair"), 4) == "abab"
    assert await work(topic.shared_subscription("plain"), 4) == "aaaa"
    listed = [each.get("tenants") for each in await topic.subscriptions()]
    assert listed == [[{"tenant": "a", "ready": 2, "leased": 0}], None]
    await topic.seek_subscription("fair", "beginning")
    assert await work(topic.shared_subscription("fair"), 6) == "ababaa"


@pytest.mark.verify
async def test_a_new_leader_reads_the_tenants_up_to_its_limit(tmp_path, monkeypatch):
    monkeypatch.setattr(tenant_scan, "STEP_RECORDS", 7)
    async with running_cluster(tmp_path) as cluster, plait.connect(cluster.addresses) as client:
        queue = await client.queue("jobs", fair_by="key")
        await queue.publish_many(messages("a" * 30 + "bbbb"))
        await cluster.move("jobs")
        await until_listed(queue, "b")
        assert await work(queue, 4) == "abab"

        monkeypatch.setattr(tenant_scan, "TIGHT_MEMORY_RUNS_MAX", 0)
        monkeypatch.setattr(tenant_scan, "TENANTS_MAX", 2)
        await queue.publish_many(messages("c"))
        await reports(queue, "limit_reached")
        assert (await queue.describe()).tenants[-1] == {"tenant": None, "ready": 1, "leased": 0}
        assert await work(queue, 4) == "abab"
        assert "c" in await work(queue, 4)
        await reports(queue)
