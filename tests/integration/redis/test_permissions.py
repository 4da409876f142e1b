"""Permissions on pub/sub channels, XINFO, XCFGSET and deletes that take account of groups."""

import pytest
import redis

from tests.integration.redis.broker import running_broker
from tests.integration.redis.pubsub_helpers import event

pytestmark = pytest.mark.verify


@pytest.fixture(scope="module")
def clients(tmp_path_factory):
    """An administrator, and a user who may only read the names that begin with "open"."""
    folder = tmp_path_factory.mktemp("permissions")
    (folder / "password").write_text("admin-password")
    with running_broker(folder, "--admin-password-file", str(folder / "password")) as broker:
        with broker.native(user="admin", password="admin-password") as native:
            native.create_user("reader", "reader-password")
            native.grant("reader", read="open.*")
        with (
            broker.client(username="admin", password="admin-password") as admin,
            broker.client(username="reader", password="reader-password") as reader,
        ):
            yield admin, reader


def test_pattern_delivers_only_readable_channels(clients):
    admin, reader = clients
    with reader.pubsub() as subscriber, admin.pubsub() as other:
        subscriber.psubscribe("*")
        other.subscribe("closed", "open.b")
        assert [event(each)[2] for each in (subscriber, other, other)] == [1, 1, 2]
        assert [admin.publish(channel, "x") for channel in ("closed", "open.a")] == [1, 1]
        assert event(subscriber) == ("pmessage", b"open.a", b"x")
        assert reader.pubsub_channels() == [b"open.b"]


@pytest.mark.parametrize(
    "command",
    [
        "PUBLISH open.a x",
        "SUBSCRIBE open.a closed",
        "XINFO STREAM closed",
        "XDELEX open.a IDS 1 1-0",
        "XACKDEL open.a g IDS 1 1-0",
        "XCFGSET open.a IDMP-MAXSIZE 1",
    ],
)
def test_command_without_permission_is_refused(clients, command):
    admin, reader = clients
    for key in ("open.a", "closed"):
        admin.xadd(key, {"data": "x"})
    with pytest.raises(redis.exceptions.NoPermissionError):
        reader.execute_command(*command.split())
