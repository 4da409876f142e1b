"""Conditional deletion and the permissions of declared queues and direct replies, in virtual time."""

import pytest
import trio

from cluster.auth.principal import Principal
from node.broker import ANONYMOUS
from plait.wire.errors import NotFound, PermissionDenied
from tests.integration.nodes import batch_of
from tests.integration.virtual_logins import secured


@secured
async def test_delete_if_empty_never_loses_an_acknowledged_publish(site):
    session = site.broker.session(Principal("admin"), "")
    queue = await session.admin.create("queue", "q", {}).wait()
    earlier = session.publisher.publish("q", 0, batch_of(b"kept"), "client")
    assert not await session.declared.delete("q", queue.id, True).wait()
    await earlier.wait()
    assert await session.queues.purge("q", False, None, 0).wait() == 1

    deletion = session.declared.delete("q", queue.id, True)
    (partition,) = site.broker.admin._replicas.partitions(queue.id).values()
    while not partition.leader.proposals.in_flight:
        await trio.lowlevel.checkpoint()
    with pytest.raises(NotFound):
        await session.publisher.publish("q", 0, batch_of(b"late"), "client").wait()
    assert await deletion.wait()


@secured
async def test_every_operation_checks_permissions(site):
    await site.admin.queue("q")
    await site.user("reader", read="q")
    reader, nobody = site.broker.session(Principal("reader"), ""), site.broker.session(ANONYMOUS, "")
    status = await reader.declared.status("q", "client").wait()
    for refused in (
        lambda: reader.declared.status("other", "client"),
        lambda: reader.declared.delete("q", status.id, False),
        lambda: reader.replies.open("token", bool),
        lambda: nobody.declared.register_owner("client"),
        lambda: nobody.replies.send("1.token", b"reply"),
    ):
        with pytest.raises(PermissionDenied):
            refused()
