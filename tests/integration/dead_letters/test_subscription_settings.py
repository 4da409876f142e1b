"""A shared subscription's `dead_letter` and `max_deliveries` can change while it is in use."""

import pytest

import plait
from plait.cli.app import run
from tests.integration.dead_letters.redrive_helpers import arrived


async def test_dead_letters_follow_each_change_and_can_be_redriven(plait_broker):
    async with plait_broker.connect() as client:
        sales, first, second = await client.topic("sales"), await client.queue("a"), await client.queue("b")
        await sales.publish_many([b"%d" % number for number in range(5)])
        async with sales.subscribe("billing", shared=True, dead_letter=first) as consumer:
            await (await anext(consumer)).reject()
            await arrived(first, 1)
            for target, count in (first, 2), (second, 1), (first, 3):
                await sales.change_subscription("billing", dead_letter=target, max_deliveries=1)
                await (await anext(consumer)).nack()
                await arrived(target, count)
        assert [[each.text for each in await dead.peek()] for dead in (first, second)] == [["0", "1", "3"], ["2"]]
        assert (await first.redrive()).moved == 3
        await sales.change_subscription("billing", dead_letter=second)  # a redrive uses only the current target
        assert (await second.redrive()).moved == 1


async def test_pending_dead_letters_move_to_a_new_target_or_are_counted_as_discarded(plait_broker):
    async with plait_broker.connect() as client:
        sales, dead = await client.topic("sales"), await client.queue("dead")
        await sales.publish_many([b"1", b"2"])
        async with sales.subscribe("billing", shared=True, dead_letter="missing") as consumer:
            await (await anext(consumer)).reject()
            changed = await sales.change_subscription("billing", dead_letter=None)
            assert "dead_letter" not in changed["settings"]
            await sales.change_subscription("billing", dead_letter="missing")
            await (await anext(consumer)).reject()
            await sales.change_subscription("billing", dead_letter=dead)
        await arrived(dead, 1)
        assert [each.text for each in await dead.peek()] == ["2"]
        assert sum((await sales.subscriptions())[0]["discarded"].values()) == 1


async def test_invalid_changes_are_refused(plait_broker):
    async with plait_broker.connect() as client:
        sales = await client.topic("sales")
        before = await sales.create_subscription("billing")
        for settings in {"durable": False}, {"max_deliveries": 0}, {"dead_letter": "sales"}:
            with pytest.raises(plait.SettingInvalid, match=next(iter(settings))):
                await sales.change_subscription("billing", **settings)
        with pytest.raises(plait.NotFound):
            await sales.change_subscription("other", max_deliveries=1)
        assert await sales.create_subscription("billing") == before


def test_cli_changes_subscriptions_and_takes_the_flag_names_of_create(plait_broker):
    def cli(*arguments):
        where = "--server", plait_broker.address, "--namespace", plait_broker.namespace
        return run([*arguments, *where])

    with plait_broker.connect_blocking() as client:
        sales, jobs = client.topic("sales"), client.queue("jobs")
        sales.create_subscription("billing")
        assert cli("subscription", "set", "sales", "billing", "max-deliveries=3", "dead_letter=jobs") == 0
        settings = (sales.create_subscription("billing"))["settings"]
        assert settings == {"max_deliveries": 3, "dead_letter": "jobs"}
        assert cli("queue", "set", "jobs", "lease=5min", "message-ttl=1s") == 0
        assert cli("queue", "set", "jobs", "lease=300") == 2
        settings = (jobs.describe()).settings
        assert (settings["lease_ms"], settings["message_ttl_ms"]) == (300_000, 1_000)
        with pytest.raises(plait.SettingInvalid, match="did you mean lease_ms"):
            client.queue("other", lease=3)
