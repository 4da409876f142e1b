"""What clients see when users and permissions change, and whether the advice in refusals works."""

from __future__ import annotations

from functools import partial

import pytest
import structlog
import trio

import plait
from plait.worker.sources import QueueSource, SubscriptionSource
from replication.runtime.promise import Promise
from tests.integration.auth.permissions_helpers import denied, names
from tests.integration.virtual_logins import secured


@secured
async def test_only_a_revoke_without_pattern_arguments_removes_everything(site):
    await site.user("user")
    held = await site.admin.grant("user", read="a", write="b", configure="c")
    for right in ("read", "write", "configure"):
        for empty in ([], (), set()):
            assert await site.admin.revoke("user", **{right: empty}) == held
        for invalid in (None, ""):
            with pytest.raises(plait.BadRequest):
                await site.admin.revoke("user", **{right: invalid})
    with pytest.raises(plait.NotFound):
        await site.admin.revoke("user", write="b", read="missing")
    assert await site.admin.revoke("user", read="a", write=[]) == [{**held[0], "read": []}]
    assert await site.admin.revoke("user") == []


@secured
async def test_patterns_can_match_glob_characters(site):
    matches = {"x[1]": "x1", "x[[]1]": "x[1]", r"re:x\[1\]": "x[1]", "x[*]": "x*", "[r]e:x": "re:x"}
    for name in matches.values():
        await site.admin.queue(name)
    user = await site.user("user")
    for pattern, name in matches.items():
        await site.admin.grant("user", read=pattern)
        assert await names(user) == [name]
        await site.admin.revoke("user", read=pattern)


@secured
async def test_replies_arrive_however_each_side_names_the_queue(site):
    async def serve(queue):
        async with queue.consume() as consumer:
            request = await anext(consumer)
            assert await queue.reply(request, request.headers["echo"])
            await request.ack()

    await site.user("caller", "shop", write="rpc")
    await site.user("server", "shop", read="rpc")
    await site.admin.grant("caller", write="test.rpc")
    await site.admin.grant("server", read="test.rpc")
    unscoped = {user: await site.connect(user, None) for user in ("caller", "server")}
    for namespace in ("shop", "test"):  # only the first is registered
        await site.admin.queue(f"{namespace}.rpc")
        callers, servers = [
            [await client.queue(f"{namespace}.rpc"), await (await site.connect(user, namespace)).queue("rpc")]
            for user, client in unscoped.items()
        ]
        for caller in callers:
            for server in servers:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(serve, server)
                    assert (await caller.request(b"", headers={"echo": "pong"})).text == "pong"


@secured
async def test_clients_of_a_deleted_user_or_an_old_password_fail_at_once(site):
    await site.admin.queue("jobs", dead_letter=await site.admin.queue("dead"))
    await site.admin.queue("out")
    await site.admin.topic("events")

    async def fails(operation):
        with pytest.raises(plait.AuthenticationFailed):
            await operation()

    async def read(iterator):
        async with iterator:
            await anext(iterator)

    for name, change in {
        "deleted": partial(site.admin.delete_user, "deleted"),
        "changed": partial(site.admin.change_password, "another", user="changed"),
    }.items():
        client = await site.user(name, read="*", write="*")
        out, events, worker = await client.queue("out"), await client.topic("events"), plait.Worker()
        worker.queue("jobs")(lambda value: None)
        await out.publish(b"before")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(fails, partial(worker.serve, client))
            nursery.start_soon(fails, partial(read, events.read()))
            nursery.start_soon(fails, partial(read, events.subscribe(name, group=True)))
            await trio.sleep(1)
            changed_s = trio.current_time()
            await change()
            await trio.sleep(0.01)
            await fails(partial(out.publish, b"during the reconnect"))
        await fails(partial(out.publish, b"after"))
        assert trio.current_time() - changed_s < 1


@secured
async def test_a_publish_without_a_response_is_unknown_after_the_login_fails(site):
    await site.admin.queue("jobs")
    client = await site.user("user", write="jobs")
    queue = await client.queue("jobs")
    await queue.publish(b"first")
    client._connection.login.password = "outdated"
    publish = site.broker.publisher.publish

    def publish_and_disconnect(*arguments):
        client._connection._draining.set()
        publish(*arguments)
        return Promise()  # never resolved

    site.broker.publisher.publish = publish_and_disconnect
    with trio.fail_after(2), pytest.raises(plait.OutcomeUnknown, match="wrong user name or password"):
        await queue.publish(b"second")


@secured
async def test_a_producer_that_is_refused_an_id_fails_at_once(site):
    await site.admin.queue("jobs")
    queue = await (await site.user("user", configure="jobs")).queue("jobs")
    with trio.fail_after(1), denied(match="no write permission"):
        await queue.publish(b"refused")
    await site.admin.grant("user", write="jobs")
    await queue.publish(b"stored")


@secured
async def test_promotion_and_demotion_reach_open_connections(site):
    await site.admin.queue("jobs")
    user = await site.user("user", read="other")
    with denied(match="`plait user promote`"):
        await user.set_administrator("user", True)
    with pytest.raises(plait.InUse, match="last administrator"):
        await site.admin.set_administrator("admin", False)
    with pytest.raises(plait.NotFound):
        await site.admin.set_administrator("nobody", True)
    await site.admin.set_administrator("user", True)
    assert [each["administrator"] for each in await user.users()] == [True, True]
    async with (await user.queue("jobs")).consume() as consumer:
        await site.admin.set_administrator("user", False)
        with denied():
            await anext(consumer)
    assert (await site.admin.users())[1]["permissions"][0]["read"] == ["other"]


@secured
async def test_refusals_name_a_permission_that_can_be_granted(site):
    await site.user("user", "shop", write="*")
    await site.admin.grant("user", read="rpc")
    await site.admin.queue("rpc")
    user = await site.connect("user")
    with denied(match="any name in the default namespace, which transaction 't' belongs to; connect with a name"):
        async with user.transaction("t"):
            pass
    with denied(match="no write permission in the default namespace, which a request needs"):
        await (await user.queue("rpc")).request(b"ping")
    with denied(match="on 'rpc' in the unregistered namespace 'test'"):
        await (await site.connect("user", "test")).queue("rpc")


def test_connect_refuses_a_namespace_that_is_not_text():
    with pytest.raises(plait.BadRequest, match="must be strings"):
        plait.connect(namespace=7)


@secured
async def test_a_read_only_worker_causes_no_refusal_and_others_restore_the_dead_letter_queue(site):
    await site.admin.queue("jobs", dead_letter=await site.admin.queue("dead"))
    await (await site.admin.topic("events")).create_subscription("billing", dead_letter="dead")
    worker = await site.user("worker", read=["jobs", "events"])
    subscription = SubscriptionSource("events", "billing", "events.billing.dead", "beginning", None)
    for source in (QueueSource("jobs", "jobs.dead", {}), subscription):
        with structlog.testing.capture_logs() as logs:
            await source.declare(worker)
        assert [each for each in logs if each["log_level"] == "warning"] == []
        await site.admin.delete("dead")
        await source.declare(site.admin)
        assert "dead" in await names(site.admin)


@secured
async def test_a_reader_may_turn_the_order_on_but_not_overrule_an_operator(site):
    events = await site.admin.topic("events")
    await events.create_subscription("billing")
    own = await (await site.user("worker", read=["events"])).topic("events")
    assert (await own.change_subscription("billing", ordered=True))["settings"]["ordered"] is True
    with denied(match="configure"):
        await own.change_subscription("billing", ordered=False)
    await events.change_subscription("billing", ordered=False)
    with denied(match="configure"):
        await own.change_subscription("billing", ordered=True)
