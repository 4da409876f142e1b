"""Logins and TLS."""

import socket
import ssl

import pytest
import redis

from tests.integration.amqp.broker import wait_until
from tests.integration.redis.broker import running_broker
from tests.integration.secured import Authority, tls_flags
from tests.unit.gateways.redis.scripted import pack

PASSWORD = "admin-password"


@pytest.fixture(scope="module")
def secured(tmp_path_factory):
    folder = tmp_path_factory.mktemp("secured")
    authority = Authority(folder, "ca")
    (folder / "password").write_text(PASSWORD)
    flags = [*tls_flags(authority.issue("node")), "--admin-password-file", str(folder / "password")]
    with running_broker(folder, *flags) as broker:
        broker.ca_file = authority.file
        yield broker


def connect(broker, user="admin", password=PASSWORD, **options):
    url = broker.redis_url.replace("redis:", "rediss:")
    return redis.Redis.from_url(url, ssl_ca_certs=broker.ca_file, username=user, password=password, **options)


@pytest.mark.parametrize("protocol", [2, 3])
def test_login_over_tls(secured, protocol):
    with connect(secured, protocol=protocol) as client:
        assert client.client_info()["user"] == "admin"
    for user, password in (("nobody", "wrong"), (None, None)):
        with (
            connect(secured, user, password, protocol=protocol) as client,
            pytest.raises(redis.AuthenticationError),
        ):
            client.ping()


def test_commands_may_follow_auth_at_once_and_reset_logs_out(secured):
    context = ssl.create_default_context(cafile=secured.ca_file)
    plain = socket.create_connection(("127.0.0.1", secured.redis_port), 30)
    with context.wrap_socket(plain, server_hostname="127.0.0.1") as connection:
        login = pack(b"AUTH", b"admin", PASSWORD.encode())
        connection.sendall(login + pack(b"ECHO", bytes(99_999)) + b"AUTH x y\nPING\nRESET\nPING\nQUIT\n")
        lines = b"".join(iter(lambda: connection.recv(65536), b"")).splitlines()
    codes = [line.split()[0] for line in lines]
    assert codes == [b"+OK", b"$99999", bytes(99_999), b"-WRONGPASS", b"+PONG", b"+RESET", b"-NOAUTH", b"+OK"]


def test_client_without_tls_is_told_why(secured):
    with secured.client() as client, pytest.raises(redis.ResponseError, match="requires TLS"):
        client.ping()


def test_user_sees_only_own_connections_and_loses_them_when_deleted(secured):
    with secured.native(user="admin", password=PASSWORD, tls_ca=secured.ca_file) as admin:
        admin.create_user("default", "default-password")
        with connect(secured) as other, connect(secured, None, "default-password") as client:
            assert client.client_kill_filter(_id=other.client_id()) == 0
            assert [each["user"] for each in client.client_list()] == ["default"]
            admin.delete_user("default")
            wait_until(lambda: other.info()["connected_clients"] == 1)
