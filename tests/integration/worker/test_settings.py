"""A worker's settings across deploys, restarts and an operator's changes, on a simulated clock."""

from __future__ import annotations

import logging
import os
import socket
from dataclasses import fields
from datetime import timedelta
from functools import partial
from itertools import permutations
from random import Random
from unittest.mock import patch

import pytest
import structlog
import trio

import plait
from cluster.model.rules import NO_RULES
from cluster.model.topic_settings import QueueSettings, TopicSettings
from plait.client.queues.admin import list_consumers
from plait.wire.native.features import FEATURES_OF_0_5
from plait.wire.worker_settings import DEFAULTS, declaration
from plait.worker.sources import QueueSource, SubscriptionSource
from tests.integration.virtual_logins import secured

RATE = "max_deliver_records_per_s"


async def start(client, name="jobs", dead_letter=None, **settings):
    """Declare a queue as a new worker process does."""
    source = QueueSource(name, dead_letter or f"{name}.dead", settings)
    await source.declare(client)
    return source


async def start_subscription(client, name="billing", dead_letter=None, filter=None):
    source = SubscriptionSource("orders", name, dead_letter or f"orders.{name}.dead", "beginning", filter)
    await source.declare(client)
    return source


async def values(client, *names, of="jobs"):
    settings = (await client.describe(of)).settings
    return tuple(settings[name] for name in names)


async def subscription_settings(client, name="billing"):
    return (await (await client.topic("orders")).create_subscription(name))["settings"]


def with_warnings(test):
    """Like `secured`, for a test that also gets a function which takes the SDK's warnings so far."""

    def run(caplog):
        def warnings():
            records = [each for each in caplog.records if each.name.startswith("plait.")]
            caplog.clear()
            return [each.getMessage() for each in records if each.levelno >= logging.WARNING]

        secured(lambda site: test(site, warnings))()

    return run


def test_the_sdk_knows_every_default():
    for settings in (QueueSettings, TopicSettings):
        assert [each.name for each in fields(settings) if each.default != DEFAULTS.get(each.name)] == []
        assert settings(attributes=declaration({})).rules == NO_RULES


@secured
async def test_code_takes_effect_and_a_tuning_survives_restarts(site):
    client = site.admin
    await start(client, lease_ms=timedelta(seconds=5), delay_ms=7, max_deliver_records_per_s=20)
    await client.change("jobs", delay_ms=8, max_deliver_records_per_s=None)
    await start(client, lease_ms=6_000, delay_ms=7, max_deliver_records_per_s=20)
    assert await values(client, "lease_ms", "delay_ms", RATE) == (6_000, 8, None)
    await start(client, max_deliver_records_per_s=30)
    assert await values(client, "lease_ms", "delay_ms", RATE) == (30_000, 8, 30)


@secured
async def test_a_running_worker_does_not_undo_a_newer_deploy(site):
    client = site.admin
    old = await start(client, lease_ms=5_000, dead_letter="old")
    old_subscription = await start_subscription(client, dead_letter="old")
    await start(client, lease_ms=6_000, dead_letter="new")
    await start_subscription(client, dead_letter="new")
    for _ in range(2):
        await old.declare(client)
        assert await values(client, "lease_ms", "dead_letter") == (6_000, "new")
        assert (await old_subscription.declare(client)).settings["dead_letter"] == "new"
        await client.change("jobs", dead_letter=None)
        await (await client.topic("orders")).change_subscription("billing", dead_letter=None)


@secured
async def test_a_running_worker_sets_up_a_queue_that_a_producer_has_recreated(site):
    source = await start(site.admin, lease_ms=5_000)
    await site.admin.delete("jobs")
    await site.admin.queue("jobs")
    await source.declare(site.admin)
    assert await values(site.admin, "lease_ms", "dead_letter") == (5_000, "jobs.dead")


@pytest.mark.parametrize("features", [None, FEATURES_OF_0_5], ids=["current", "0.5.0"])
def test_the_order_of_worker_and_web_applications_does_not_matter(features):
    async def scenario(site):
        client = site.admin
        for number, order in enumerate(permutations(range(3))):
            name = f"jobs{number}"
            steps = [
                partial(start, client, name, lease_ms=5_000, partitions=2),
                partial(client.queue, name),
                partial(client.queue, name, lease_ms=9_000, delay_ms=7, dead_letter="failed"),
            ]
            if order.index(1) < order.index(2) < order.index(0):
                continue  # without a worker, the two applications contradict each other
            for step in order:
                await steps[step]()
            wanted = await values(client, "lease_ms", "partitions", "delay_ms", "dead_letter", of=name)
            assert wanted == (5_000, 2, 7, "failed"), order
            await client.change(name, delay_ms=0)
            await steps[2]()
            assert await values(client, "delay_ms", of=name) == (0,), order

    if features is None:
        secured(scenario)()
    else:
        with patch("gateways.native.handlers.handshake.BROKER_FEATURES", features):
            secured(scenario)()


@with_warnings
async def test_an_application_configures_what_a_worker_has_created(site, warnings):
    client = site.admin
    await start_subscription(client)
    assert (await client.topic("orders", partitions=3, retention_ms=None)).partitions == 3
    assert (await client.queue("orders.billing.dead", max_age_ms=5)).settings["max_age_ms"] == 5
    assert warnings() == []
    for _ in range(2):
        await client.topic("orders", retention_ms=123_456)
    (warning,) = warnings()
    assert "keeps retention_ms=None instead of 123456" in warning
    with pytest.raises(plait.AlreadyExists):
        await client.queue("orders", lease_ms=50)


@secured
async def test_dead_letter_queue_follows_the_rule(site):
    client = site.admin
    topic = await client.topic("orders")
    for in_code, by_operator, wanted in [
        ("a", None, "a"),
        ("b", None, "b"),
        (None, None, None),
        ("a", None, "a"),
        ("a", "tuned", "tuned"),
        (None, None, "tuned"),
        ("a", None, "a"),
    ]:
        if by_operator:
            await client.change("jobs", dead_letter=by_operator)
            await topic.change_subscription("billing", dead_letter=by_operator)
        await start(client, dead_letter=in_code)
        await start_subscription(client, dead_letter=in_code)
        assert await values(client, "dead_letter") == (wanted or "jobs.dead",)
        assert (await subscription_settings(client))["dead_letter"] == (wanted or "orders.billing.dead")
        await client.queue(wanted or "jobs.dead", create=False)


@secured
async def test_a_deploy_switches_between_dead_letter_queue_and_exchange(site):
    for exchange, queue in ((None, "jobs.dead"), ("dlx", None), (None, "jobs.dead")):
        settings = {"dead_letter_exchange": exchange} if exchange else {}
        await start(site.admin, expired="dead-letter", **settings)
        assert await values(site.admin, "dead_letter_exchange", "dead_letter") == (exchange, queue)


@with_warnings
async def test_a_refused_setting_is_logged_and_the_others_apply(site, warnings):
    client = site.admin
    await start(client, partitions=2)
    await start(client, partitions=3, lease_ms=5_000)
    assert (await values(client, "partitions"), warnings()) == ((3,), [])
    for _ in range(2):
        await start(client, partitions=2, lease_ms=1, delay_ms=7)
        assert await values(client, "partitions", "lease_ms", "delay_ms") == (3, 5_000, 7)
        lease, partitions = warnings()
        assert "lease_ms must be between" in lease
        assert "cannot have fewer" in partitions
    await start(client)
    assert await values(client, "partitions", "lease_ms", "delay_ms") == (3, 30_000, 0)


@with_warnings
async def test_a_changed_filter_is_logged_with_the_fix(site, warnings):
    await start_subscription(site.admin, filter=plait.Filter({"a": "1"}))
    await start_subscription(site.admin, filter=plait.Filter({"a": "1"}))
    assert warnings() == []
    for changed in (plait.Filter({"a": "2"}), None):
        await start_subscription(site.admin, filter=changed)
        (warning,) = warnings()
        assert "keeps its filter (a=1)" in warning
        assert "plait subscription delete orders billing" in warning


@with_warnings
async def test_a_worker_without_the_right_to_configure_runs(site, warnings):
    await start(site.admin, lease_ms=5_000)
    await start_subscription(site.admin)
    reader = await site.user("reader", read=["jobs", "orders"])
    with structlog.testing.capture_logs() as logs:
        await start(reader, lease_ms=5_000)
    assert [each for each in logs if each["log_level"] == "warning"] == []
    source = await start(reader, lease_ms=6_000, partitions=2)
    await source.declare(reader)
    await start_subscription(reader, dead_letter="other")
    lease, partitions, dead_letter = warnings()
    assert "no configure permission" in lease
    assert "`plait queue set jobs`" in lease
    assert "`plait queue resize jobs`" in partitions
    assert "`plait subscription set orders billing`" in dead_letter
    await start(site.admin, lease_ms=6_000)
    assert await values(site.admin, "lease_ms") == (6_000,)


@secured
async def test_a_worker_that_would_discard_failed_messages_is_refused(site):
    await site.admin.queue("jobs")
    await site.admin.topic("orders")
    reader = await site.user("reader", read=["jobs", "orders"])
    for declare in (start, start_subscription):
        with pytest.raises(plait.PermissionDenied, match="has no dead-letter queue"):
            await declare(reader)


@secured
async def test_policies_stay_in_effect_and_are_not_taken_for_an_operators_change(site):
    client = site.admin
    await client.set_policy("all", "^jobs$", {RATE: 5, "dead_letter": "failed", "consumer-timeout": 60_000})
    await start(client, max_deliver_records_per_s=20)
    await start(client, max_deliver_records_per_s=30)
    assert await values(client, RATE, "dead_letter") == (5, "failed")
    await start(client)
    await client.delete_policy("all")
    assert await values(client, RATE, "dead_letter", "attributes") == (None, None, declaration({}))


@with_warnings
async def test_workers_that_start_at_once_remember_every_declaration(site, warnings):
    clients = [await site.connect("admin") for _ in range(8)]
    async with trio.open_nursery() as nursery:
        for number, client in enumerate(clients):
            nursery.start_soon(partial(start, client, lease_ms=5_000, partitions=2, dead_letter="failed"))
            nursery.start_soon(partial(start_subscription, client, f"s{number}", dead_letter="failed"))
    assert await values(site.admin, "lease_ms", "partitions", "dead_letter") == (5_000, 2, "failed")
    topic = await site.admin.topic("orders")
    for number in range(8):
        await topic.change_subscription(f"s{number}", dead_letter="jobs")
        await start_subscription(site.admin, f"s{number}", dead_letter="failed")
        assert (await subscription_settings(site.admin, f"s{number}"))["dead_letter"] == "jobs"
    assert warnings() == []


@secured
async def test_random_deploys_and_tunings_follow_the_rule(site):
    choices = {"lease_ms": [30_000, 5_000, 6_000], "delay_ms": [0, 1, 2], RATE: [None, 5, 20]}
    random = Random(136)
    expected = {name: options[0] for name, options in choices.items()}
    code = {}
    running = [await start(site.admin)]
    for _ in range(150):
        name = random.choice(list(choices))
        value = random.choice(choices[name])
        match random.choice(["set", "remove", "tune", "restart"]):
            case "set" if name not in code or code[name] != value:
                code[name] = expected[name] = value
            case "remove" if name in code:
                if code.pop(name) == expected[name]:
                    expected[name] = choices[name][0]
            case "tune":
                await site.admin.change("jobs", **{name: value})
                expected[name] = value
        running.append(await start(site.admin, **code))
        await random.choice(running).declare(site.admin)
        assert await values(site.admin, *expected) == tuple(expected.values())


@secured
async def test_consumers_are_listed_by_host_and_process_for_those_who_may_see_them(site):
    await site.admin.create_namespace("shop")
    client = await site.user("worker", "shop", configure="*", read="*", write="*")
    sources = [await start(client), await start_subscription(client)]
    consumers = [await source.consume(client, 1) for source in sources]
    for consumer in consumers:
        await consumer.start()
    name = f"{socket.gethostname()}:{os.getpid()} plait worker"
    operator = await site.connect("admin", "shop")
    listed = await list_consumers(operator._connection)
    assert [(each.source, each.subscription, each.client_name) for each in listed] == [
        ("jobs", "", name),
        ("orders", "billing", name),
    ]
    other = await site.user("other", "shop", read="*")
    assert await list_consumers(other._connection, "jobs") == []


@secured
async def test_a_subscription_gets_the_rate_limits_in_the_code(site):
    client = site.admin

    async def start_with(**limits):
        await SubscriptionSource("orders", "billing", "orders.billing.dead", "beginning", None, limits).declare(
            client
        )
        return (await subscription_settings(client)).get(RATE)

    assert await start_with(max_deliver_records_per_s=0.5) == 0.5
    topic = await client.topic("orders")
    await topic.change_subscription("billing", max_deliver_records_per_s=9)
    assert await start_with(max_deliver_records_per_s=0.5) == 9, "an operator's tuning survives a restart"
    assert await start_with(max_deliver_records_per_s=2) == 2
    await topic.delete_subscription("billing")
    assert await start_with(max_deliver_records_per_s=2) == 2
    assert await start_with() is None


def test_the_decorators_take_rate_limits_and_refuse_invalid_ones():
    app = plait.Worker()
    for decorator in (partial(app.queue, "jobs"), partial(app.subscription, "orders", "billing")):
        decorator(max_deliver_records_per_s=0.5, max_deliver_records_per_key_per_s=0.1)
        with pytest.raises(plait.SettingInvalid, match="jobs per second"):
            decorator(max_deliver_records_per_s="10/m")
