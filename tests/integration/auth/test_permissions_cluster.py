"""Permissions in a cluster of three nodes, and on the command line."""

import pytest
import trio

import plait
from cluster.model.account_commands import EnableAuthentication
from plait.broker_process import BrokerProcess
from plait.wire.passwords import hash_password
from tests.integration.auth.logins import ADMIN, cli, password_flags
from tests.integration.clusters import WAIT_S, running_cluster


@pytest.mark.verify
def test_grant_revoke_and_namespace_commands(tmp_path):
    with BrokerProcess(tmp_path, password_flags(tmp_path)) as broker:
        assert cli(broker, "user", "create", "ann", stdin=ADMIN["password"])[0] == 0
        assert cli(broker, "queue", "create", "shop.jobs")[0] == 0
        grant = ("user", "grant", "ann", "--namespace", "shop", "--read", "a,b", "--read", "j*", "--write", "jobs")
        code, output = cli(broker, *grant)
        assert (code, "--adopt" in output) == (1, True)
        assert "adopted shop.jobs" in cli(broker, "namespace", "create", "shop", "--adopt")[1]
        assert cli(broker, "namespace", "list")[1].split()[-3:] == ["shop", "1", "0"]
        assert cli(broker, *grant)[0] == 0
        assert cli(broker, "user", "list")[1].split()[-7:-3] == ["shop", "a,b,", "j*", "jobs"]
        ann = {"PLAIT_USER": "ann", "PLAIT_NAMESPACE": "shop"}
        assert cli(broker, "publish", "jobs", "hello", **ann)[0] == 0
        assert cli(broker, "user", "revoke", "ann", "--namespace", "shop", "--write", "jobs")[0] == 0
        code, output = cli(broker, "publish", "jobs", "hello", **ann)
        assert (code, "no write permission on 'jobs' in namespace 'shop'" in output) == (1, True)
        assert "hello" in cli(broker, "consume", "jobs", **ann)[1]
        assert "shop" not in cli(broker, "user", "revoke", "ann", "--namespace", "shop")[1]
        for command, code in (("promote", 0), ("demote", 1)):
            assert cli(broker, "user", command, "ann")[0] == 0
            assert cli(broker, "user", "list", **ann)[0] == code


async def test_nodes_that_forward_requests_enforce_and_revoke(tmp_path):
    async with running_cluster(tmp_path) as cluster:
        enable = EnableAuthentication(hash_password(ADMIN["password"], bytes(16)), bytes(32), False, 0)
        await cluster.node(1).broker.auth.enable(enable)
        async with plait.connect(cluster.addresses, **ADMIN) as admin:
            await admin.queue("jobs")
            await admin.create_user("ann", ADMIN["password"])
            for address in cluster.addresses.split(","):
                await admin.grant("ann", read="jobs")
                await (await admin.queue("jobs")).publish(b"job")
                async with plait.connect(address, user="ann", password=ADMIN["password"]) as ann:
                    queue = await ann.queue("jobs")
                    with pytest.raises(plait.PermissionDenied):
                        await queue.publish(b"refused")
                    consumer = queue.consume(prefetch=1)
                    await (await anext(consumer)).ack()
                    await admin.revoke("ann")
                    with trio.fail_after(WAIT_S), pytest.raises(plait.PermissionDenied):
                        await anext(consumer)

            async def change(address):
                async with plait.connect(address, **ADMIN) as client:
                    for number in range(5):
                        await client.revoke("ann", read=f"{address}/{number}")
                        await client.grant("ann", write=f"{address}/{number}")

            addresses = cluster.addresses.split(",")
            patterns = sorted(f"{address}/{number}" for address in addresses for number in range(5))
            await admin.grant("ann", read=patterns)
            async with trio.open_nursery() as nursery:
                for address in addresses:
                    nursery.start_soon(change, address)
            [held] = (await admin.users())[1]["permissions"]
            assert (held["read"], sorted(held["write"])) == ([], patterns), "no concurrent change is lost"
