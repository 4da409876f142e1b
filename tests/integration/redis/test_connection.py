"""The handshake, pipelines and transactions, with redis-py."""

import socket
import time

import pytest


@pytest.mark.parametrize("protocol", [2, 3])
def test_pipeline_replies_in_order(broker, protocol):
    with broker.client(protocol=protocol, db=3) as client:
        for transaction in (False, True):
            pipeline = client.pipeline(transaction).ping().echo(b"a\r\n\xff").echo("")
            assert pipeline.execute() == [True, b"a\r\n\xff", b""]


def exchange(broker, data):
    """Send inline commands and QUIT, and return the lines of their replies."""
    with socket.create_connection(("127.0.0.1", broker.redis_port), 30) as connection:
        connection.sendall(data + b"\nQUIT\n")
        return b"".join(iter(lambda: connection.recv(65536), b"")).decode().splitlines()[:-1]


@pytest.mark.parametrize(
    ("commands", "replies"),
    [
        (b"NOPE a", ["-ERR unknown command 'NOPE', with args beginning with: 'a' "]),
        (b"client nope", ["-ERR unknown subcommand 'nope'. Try CLIENT HELP."]),
        (b"CLIENT SETNAME", ["-ERR wrong number of arguments for 'client|setname' command"]),
        (b"HELLO 4\nSELECT 16", ["-NOPROTO unsupported protocol version", "-ERR DB index is out of range"]),
        (b"AUTH any thing", ["+OK"]),
        (b"MULTI\nPING\nDISCARD\nEXEC", ["+OK", "+QUEUED", "+OK", "-ERR EXEC without MULTI"]),
        (
            b"MULTI\nSELECT 16\nPING\nEXEC",
            ["+OK", *["+QUEUED"] * 2, "*2", "-ERR DB index is out of range", "+PONG"],
        ),
        (
            b"MULTI\nNOPE\nEXEC",
            ["+OK", "-ERR unknown command 'NOPE'", "-EXECABORT Transaction discarded because of previous errors."],
        ),
        (b"CLIENT SETNAME a\nMULTI\nRESET\nCLIENT GETNAME", ["+OK", "+OK", "+RESET", "$-1"]),
        (b"CLIENT REPLY OFF\nUNSUBSCRIBE\nCLIENT REPLY ON", ["*3", "$11", "unsubscribe", "$-1", ":0", "+OK"]),
        (b"CLIENT REPLY SKIP\nECHO a\nPING\nCLIENT REPLY OFF\nPING\nCLIENT REPLY ON", ["+PONG", "+OK"]),
    ],
)
def test_replies(broker, commands, replies):
    assert exchange(broker, commands) == replies


def test_long_pipeline_and_large_argument(client):
    pipeline = client.pipeline()
    values = [b"%d" % number for number in range(5_000)] + [b"\r\n" * (3 << 20)]
    for value in values:
        pipeline.echo(value)
    assert pipeline.execute() == values


def test_server_describes_itself(client):
    info = client.info()
    assert (info["redis_version"], info["role"], info["loading"]) == ("8.8.0", "master", 0)
    assert client.info("cluster") == {"cluster_enabled": 0}
    assert client.config_get("APPEND*") == {"appendonly": "yes", "appendfsync": "always"}
    assert client.command()["echo"]["arity"] == 2
    assert client.command_count() == len(client.command_list())
    assert abs(client.time()[0] - time.time()) < 60


def test_client_list_and_kill(broker, client, key):
    assert client.client_info()["cmd"] == "client|info"
    with broker.client(client_name=key, db=2) as other:
        number = other.client_id()
        assert other.client_info()["db"] == 2
        assert [each["id"] for each in client.client_list() if each["name"] == key] == [str(number)]
        assert client.client_kill_filter(_id=number) == 1
        assert client.client_list(client_id=[str(number)]) == []
