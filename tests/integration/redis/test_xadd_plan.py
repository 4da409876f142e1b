"""A connection repeats an XADD without checking it again, but only while nothing that it checked has changed."""

import socket

import pytest
import redis

from tests.integration.amqp.broker import wait_until
from tests.integration.redis.broker import running_broker

ADMIN = {"username": "admin", "password": "admin-password"}
FIELDS = {b"data": b"x"}


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    folder = tmp_path_factory.mktemp("xadd-plan")
    (folder / "password").write_text(ADMIN["password"])
    with running_broker(folder, "--admin-password-file", str(folder / "password")) as running:
        yield running


@pytest.fixture
def admin(broker):
    with broker.client(**ADMIN) as client:
        yield client


def planned(client, key):
    for _ in range(3):
        client.xadd(key, FIELDS)
    return client


def test_a_revoked_permission_ends_the_plan(broker, admin):
    with broker.native(user="admin", password=ADMIN["password"]) as native:
        native.create_user("writer", "writer-password")
        native.grant("writer", configure="revoked", write="revoked")
        with broker.client(username="writer", password="writer-password") as writer:
            planned(writer, "revoked")
            native.revoke("writer", write="revoked")
            with pytest.raises(redis.exceptions.NoPermissionError):
                writer.xadd("revoked", FIELDS)
    assert admin.xlen("revoked") == 3


def test_another_user_does_not_inherit_the_plan(broker, admin):
    with broker.native(user="admin", password=ADMIN["password"]) as native:
        native.create_user("reader", "reader-password")
        native.grant("reader", read=".*")
    with broker.client(**ADMIN) as writer:
        planned(writer, "inherited").auth("reader-password", "reader")
        with pytest.raises(redis.exceptions.NoPermissionError):
            writer.xadd("inherited", FIELDS)
    assert admin.xlen("inherited") == 3


def test_a_deleted_stream_is_created_again(broker, admin):
    with broker.client(**ADMIN) as writer:
        planned(writer, "deleted")
        admin.delete("deleted")
        entry_id = writer.xadd("deleted", FIELDS)
    assert admin.xrange("deleted") == [(entry_id, FIELDS)]


def test_a_key_that_became_a_string_is_refused(broker, admin):
    with broker.client(**ADMIN) as writer:
        planned(writer, "replaced")
        admin.delete("replaced")
        admin.set("replaced", "value")
        with pytest.raises(redis.ResponseError, match="WRONGTYPE"):
            writer.xadd("replaced", FIELDS)


def test_an_expired_stream_starts_empty(broker, admin):
    with broker.client(**ADMIN) as writer:
        planned(writer, "expired")
        admin.pexpire("expired", 50)
        wait_until(lambda: not admin.exists("expired"))
        entry_id = writer.xadd("expired", FIELDS)
    assert admin.xrange("expired") == [(entry_id, FIELDS)]


def test_a_command_sent_before_a_disconnect_is_stored(broker, admin):
    with broker.client(**ADMIN) as writer:
        connection = planned(writer, "left").connection_pool.get_connection()
        connection.send_command("XADD", "left", "*", "data", "x")
        connection._sock.shutdown(socket.SHUT_RDWR)
    wait_until(lambda: admin.xlen("left") == 4)
