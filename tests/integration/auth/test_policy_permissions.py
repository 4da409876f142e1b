"""Who may manage policies."""

from __future__ import annotations

from unittest.mock import patch

import pytest
import trio

import plait
from cluster.model.definition_commands import PutUser
from cluster.policies.patterns import PatternSet
from plait.wire.queue_arguments import parse_declaration
from tests.integration.auth.permissions_helpers import denied
from tests.integration.virtual_logins import secured

LIMIT = {"max-length": 1}


async def policymaker(site, **rights):
    await site.user("maker", "shop", **rights)
    await site.broker._metadata.submit(PutUser("maker", "", True, ["policymaker"], 0))
    return await site.connect("maker", "shop")


@secured
async def test_a_policymaker_manages_ordinary_policies_in_its_namespace(site):
    maker, member = await policymaker(site, read="a"), await site.user("member", "shop", configure="*")
    assert await maker.set_policy("p", "", LIMIT)
    assert [each["name"] for each in await member.policies()] == ["p"]
    with denied(match="administrator"):
        await member.delete_policy("p")
    with denied(match="operator policies"):
        await maker.set_policy("p", "", LIMIT, operator=True)
    with denied(match="operator policies"):
        await maker.delete_policy("p", operator=True)
    with denied(match="permission in namespace"):
        await (await site.connect("maker")).set_policy("p", "", LIMIT)
    assert await maker.delete_policy("p")


@secured
async def test_a_policy_that_routes_messages_needs_the_rights_to_copy_them(site):
    maker = await policymaker(site, read="a*", write="own")
    for key in ("dead-letter-exchange", "alternate-exchange"):
        with denied(match="read permission on every name"):
            await maker.set_policy(key, "^a", {key: "own"})
    await site.admin.grant("maker", namespace="shop", read="*")
    for key in ("dead-letter-exchange", "alternate-exchange"):
        with denied(match="write permission on exchange 'other'"):
            await maker.set_policy(key, "^a", {key: "other"})
        assert await maker.set_policy(key, "^a", {key: "own"})
    with denied(match="write permission on every name"):
        await maker.set_policy("key", "^a", {"dead-letter-routing-key": "k"})


@secured
async def test_a_policymaker_needs_rights_to_trim_what_amqp_did_not_declare(site):
    maker = await policymaker(site, configure="own")
    await site.admin.topic("shop.own")
    await site.admin.topic("shop.events")
    await site.admin.queue(
        "shop.amqp", **parse_declaration("", "", {}, durable=True, auto_delete=False).settings()
    )
    with denied(match="configure permission on a topic"):
        await maker.set_policy("p", ".*", {"max-length-bytes": 1})
    with denied(match="configure permission on a queue"):
        await maker.set_policy("p", "amqp", {"paused": True})
    assert await maker.policies() == []
    assert await maker.set_policy("p", "own|amqp", {"max-length-bytes": 1})
    assert await maker.set_policy("longer", "events", {"max-age": "1Y"}, priority=1)
    assert await maker.set_policy("hidden", "events", {"max-age": "1s"})
    with denied(match="configure permission on a topic"):
        await maker.delete_policy("longer")


@secured
async def test_a_pattern_that_would_stall_the_nodes_is_refused(site):
    await site.admin.queue("q")
    timers = trio.lowlevel.current_clock().timers
    slow = patch.object(PatternSet, "matching", lambda *_: setattr(timers, "now", timers.now + 0.6))
    with slow, pytest.raises(plait.SettingInvalid, match="too slow"):
        await site.admin.set_policy("p", "q", LIMIT)
    assert await site.admin.policies() == []
