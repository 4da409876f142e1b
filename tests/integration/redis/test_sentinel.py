"""Sentinel's discovery, and its clients through failures."""

import re
import shutil
import signal
import socket
import threading
import time
from contextlib import closing, contextmanager, suppress

import pytest
import redis

from gateways.redis.server_mode import HANDSHAKE_MS
from tests.compare.processes import Processes
from tests.integration.amqp.broker import wait_until
from tests.integration.redis import sentinel_clients
from tests.integration.redis.broker import running_broker, running_cluster
from tests.integration.secured import Authority, tls_flags

ADMIN = {"user": "admin", "password": "admin-password"}
RUEIDIS_CHANNELS = ("+sentinel", "+slave", "-sdown", "+sdown", "+switch-master", "+reboot")
LETTUCE_CHANNELS = (
    *("+elected-leader", "+reset-master", "+switch-master", "+slave", "+sdown", "-sdown", "fix-slave-config"),
    *("+convert-to-slave", "+role-change", "failover-end", "failover-end-for-timeout", "+sentinel", "-odown"),
)

# What StackExchange.Redis 2.13 sends to Redis and to Sentinel when it connects. Version 3 begins with HELLO.
DOTNET_NAME = ("CLIENT SETNAME host", "CLIENT SETINFO lib-name SE.Redis", "CLIENT ID")
DOTNET_CONFIG = ("CONFIG GET replica-read-only", "CONFIG GET databases")
DOTNET_PROBE = ("SENTINEL MASTERS", "INFO replication", "INFO server")
DOTNET_END = ("CLUSTER NODES", "GET __Booksleeve_TieBreak", "ECHO tracer")
DOTNET_ORDINARY = {
    "default": (*DOTNET_NAME, *DOTNET_CONFIG, *DOTNET_PROBE, *DOTNET_END),
    "without CLIENT": (*DOTNET_CONFIG, *DOTNET_PROBE, *DOTNET_END),
    "without CONFIG": (*DOTNET_NAME, *DOTNET_PROBE, *DOTNET_END),
    "without both": (*DOTNET_PROBE, *DOTNET_END),
}


def master_port(node, **options):
    with node.client(**options) as client:
        address = client.execute_command("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")
    return address and int(address[1])


def master_of(cluster, **options):
    port = wait_until(lambda: master_port(next(node for node in cluster.nodes if node.is_running), **options))
    return next(node for node in cluster.nodes if node.redis_port == port)


@contextmanager
def listening(client, *channels, pattern=None):
    with closing(client.pubsub()) as events:
        events.psubscribe(pattern) if pattern else events.subscribe(*channels)
        for _ in channels or [pattern]:
            assert events.get_message(timeout=30)["type"].endswith("subscribe")
        yield events


@contextmanager
def unnamed_connection(node):
    """Yield a function that sends commands as one pipeline, and returns their replies as text."""
    with socket.create_connection(("127.0.0.1", node.redis_port), timeout=30) as raw, raw.makefile("rb") as lines:

        def send(*commands):
            raw.sendall("".join(f"{command}\r\n" for command in commands).encode())
            return [read_reply(lines) for _ in commands]

        yield send


def read_reply(lines):
    line = lines.readline().decode()
    if line[0] in "$=" and int(line[1:]) >= 0:
        return lines.read(int(line[1:]) + 2).decode()
    if line[0] in "*%":
        items = int(line[1:]) * (2 if line[0] == "%" else 1)
        return "".join(read_reply(lines) for _ in range(items))
    return line


def mode_in(replies):
    [mode] = re.findall(r"redis_mode:(\w+)", "".join(replies))
    return mode


@pytest.mark.parametrize("hello", [(), ("HELLO 3",)])
def test_dotnet_finds_a_sentinel_on_its_connection_for_sentinel(broker, hello):
    """It refuses `serviceName` otherwise, as it did with Valkey: "is not a Sentinel connection"."""
    with unnamed_connection(broker) as send:
        assert mode_in(send(*hello, *DOTNET_PROBE, "PING")) == "sentinel"
        assert str(broker.redis_port) in send("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster")[0]
        assert mode_in(send(*DOTNET_PROBE, "INFO replication")) == "sentinel"  # it reconfigures at any time
        assert send("SENTINEL REPLICAS mymaster", "SENTINEL SLAVES mymaster") == ["", ""]


@pytest.mark.parametrize("handshake", DOTNET_ORDINARY)
def test_dotnet_finds_a_standalone_server_on_an_ordinary_connection(broker, handshake):
    with unnamed_connection(broker) as send:
        assert mode_in(send(*DOTNET_ORDINARY[handshake])) == "standalone"
        assert mode_in(send(*DOTNET_PROBE, "PING")) == "standalone"


def write_during_hang(node):
    """Return whether an XADD that arrives while the node hangs is stored, or its connection is closed."""
    time.sleep(3 * HANDSHAKE_MS / 1_000)  # the hang must come after the time that a handshake may take
    with socket.create_connection(("127.0.0.1", node.redis_port), timeout=30) as raw, raw.makefile("rb") as lines:
        raw.sendall(b"XADD orders * when before\r\n")
        assert re.match(r"\d+-\d+", read_reply(lines))
        node.process.send_signal(signal.SIGSTOP)
        try:
            raw.sendall(b"XADD orders * when during\r\n")
            time.sleep(2)  # the length of the hang
        finally:
            node.process.send_signal(signal.SIGCONT)
        with suppress(ConnectionResetError):
            if lines.peek(1):
                assert re.match(r"\d+-\d+", read_reply(lines))
                return "stored"
        return "closed"


@pytest.mark.verify
@pytest.mark.parametrize("name", [(), ("CLIENT SETINFO lib-name redis-py",)], ids=["unnamed", "named"])
def test_only_a_client_that_looks_for_the_master_turns_on_the_fence(cluster, name):
    node = cluster.nodes[0]
    for handshake in DOTNET_ORDINARY.values():
        with unnamed_connection(node) as send:
            send(*handshake)
    assert write_during_hang(node) == "stored"
    with unnamed_connection(node) as send:
        wait_until(lambda: "mymaster" in send(*name, "SENTINEL MASTERS")[-1])
    assert write_during_hang(node) == "closed"


@pytest.mark.parametrize("protocol", [2, 3])
def test_one_node_names_itself(broker, key, protocol):
    sentinel = redis.Sentinel([("127.0.0.1", broker.redis_port)], sentinel_kwargs={"protocol": protocol})
    with closing(sentinel.sentinels[0]) as asked:
        assert sentinel.discover_master("mymaster") == ("127.0.0.1", broker.redis_port)
        assert asked.sentinel_sentinels("mymaster") == asked.sentinel_slaves("mymaster") == []
        assert asked.sentinel_master("mymaster")["is_master"]
        assert asked.role()[0] == b"master"
        with pytest.raises(redis.sentinel.MasterNotFoundError):
            sentinel.discover_master("other")
        with pytest.raises(redis.ResponseError, match="No such master with that name"):
            asked.sentinel_master("other")
        with closing(sentinel.slave_for("mymaster")) as reader:
            assert reader.xlen(key) == 0


def test_names_and_the_address_are_settings(tmp_path):
    with running_broker(tmp_path, "--redis-sentinel-names", "a, b", "--advertise-redis", "localhost:1") as node:
        with node.client() as client:
            described = {name: (each["ip"], each["port"]) for name, each in client.sentinel_masters().items()}
        assert described == {"a": ("localhost", 1), "b": ("localhost", 1)}
        assert master_port(node) is None


def test_the_host_is_by_default_that_of_native_clients(tmp_path):
    with running_broker(tmp_path, "--advertise-native", "localhost:1") as node, node.client() as client:
        assert client.sentinel_master("mymaster")["ip"] == "localhost"


def test_any_user_hears_of_a_switch_and_none_can_fake_one(tmp_path):
    (tmp_path / "password").write_text(ADMIN["password"])
    with running_broker(tmp_path, "--admin-password-file", str(tmp_path / "password")) as node:
        with node.native(**ADMIN) as admin:
            admin.create_user("ann", "ann-password")
            admin.grant("ann", write="orders")
        ann = {"username": "ann", "password": "ann-password"}
        assert master_port(node, **ann) == node.redis_port
        with node.client(**ann) as client, listening(client, "+switch-master", "+replica-reconf-done"):
            assert client.acl_whoami() == "ann"
        with (
            node.client(**ann) as client,
            listening(client, *RUEIDIS_CHANNELS),
            listening(client, pattern="[-+]odown"),
        ):
            assert client.ping()
        with node.client(**ann) as client, listening(client, *LETTUCE_CHANNELS), listening(client, pattern="*"):
            assert client.ping()
        with pytest.raises(redis.AuthenticationError):
            master_port(node)
        with (
            node.client(username="admin", password=ADMIN["password"]) as client,
            pytest.raises(redis.ResponseError, match="reserved for Sentinel"),
        ):
            client.publish("+switch-master", "mymaster a 1 elsewhere 1")


def test_a_subscription_to_events_gives_no_right_to_messages(tmp_path):
    (tmp_path / "password").write_text(ADMIN["password"])
    with running_broker(tmp_path, "--admin-password-file", str(tmp_path / "password")) as node:
        with node.native(**ADMIN) as admin:
            admin.create_user("ann", "ann-password")
            admin.grant("ann", write="orders")
        with (
            node.client(username="ann", password="ann-password") as ann,
            node.client(username="admin", password=ADMIN["password"]) as admin,
            listening(ann, "failover-end"),
            listening(ann, pattern="*"),
        ):
            assert [admin.publish(channel, "secret") for channel in ("failover-end", "orders")] == [0, 0]
            with pytest.raises(redis.exceptions.NoPermissionError), listening(ann, "+switch-master", "orders"):
                pass


@pytest.mark.verify
def test_the_nodes_agree_and_announce_each_change_once(cluster):
    first = master_of(cluster)
    others = [node for node in cluster.nodes if node is not first]
    wait_until(lambda: {master_port(node) for node in cluster.nodes} == {first.redis_port})
    with others[0].client() as client, listening(client, "+switch-master") as events:
        wait_until(lambda: len(client.sentinel_sentinels("mymaster")) == 2)
        with listening(client, pattern="*") as all_events, listening(client, pattern="+sentinel") as node_redis:
            first.kill()
            second = master_of(cluster, socket_timeout=30)
            while second is first:
                second = master_of(cluster)
            switch = f"mymaster 127.0.0.1 {first.redis_port} 127.0.0.1 {second.redis_port}".encode()
            assert events.get_message(timeout=30)["data"] == all_events.get_message(timeout=30)["data"] == switch
            assert node_redis.get_message(timeout=30)["data"].endswith(b"127.0.0.1 %d" % second.redis_port)
        is_down = {each["port"]: each["is_sdown"] for each in client.sentinel_sentinels("mymaster")}
        assert is_down == {first.redis_port: True, others[1].redis_port: False}
        first.start()
        assert master_port(first) == second.redis_port
        assert events.get_message(timeout=0.1) is None


@pytest.mark.verify
def test_a_sentinel_that_is_down_is_still_counted(cluster):
    """The figures and flags are those of Redis 8.8. redis-py's `min_other_sentinels` relies on the count."""
    master = master_of(cluster)
    down, other = (node for node in cluster.nodes if node is not master)

    def flags():
        return {each["port"]: each["flags"] for each in client.sentinel_sentinels("mymaster")}

    def counts():
        described = client.sentinel_master("mymaster"), client.sentinel_masters()["mymaster"]
        return {(each["num-other-sentinels"], each["quorum"]) for each in described}

    with master.client() as client:
        all_up = {down.redis_port: "sentinel", other.redis_port: "sentinel"}
        wait_until(lambda: flags() == all_up)
        assert counts() == {(2, 2)}
        down.kill()
        wait_until(lambda: flags() == all_up | {down.redis_port: "s_down,sentinel,disconnected"})
        assert counts() == {(2, 2)}
        sentinel = redis.Sentinel([("127.0.0.1", master.redis_port)], min_other_sentinels=2)
        with closing(sentinel.sentinels[0]):
            assert sentinel.discover_master("mymaster") == ("127.0.0.1", master.redis_port)
    other.kill()
    other.start()  # it has never heard from the node that is down
    wait_until(lambda: master_port(other))
    with other.client() as client:
        assert counts() == {(2, 2)}
        down.start()
        wait_until(lambda: flags() == {down.redis_port: "sentinel", master.redis_port: "sentinel"})


@pytest.mark.verify
def test_a_node_without_a_majority_names_no_master_and_drops_its_clients(cluster):
    alone = master_of(cluster)
    with socket.create_connection(("127.0.0.1", alone.redis_port), timeout=30) as subscriber:
        subscriber.sendall(b"SUBSCRIBE news\r\n")
        assert b"subscribe" in subscriber.recv(100)
        for node in cluster.nodes:
            if node is not alone:
                node.kill()
        assert subscriber.recv(100) == b""

    def names_no_master():
        with suppress(redis.ConnectionError):  # it drops new connections too, for a moment
            return master_port(alone) is None

    wait_until(names_no_master)


@pytest.mark.verify
def test_a_hung_master_does_not_run_old_commands_after_newer_ones(cluster):
    hung = master_of(cluster)
    other = next(node for node in cluster.nodes if node is not hung)
    with socket.create_connection(("127.0.0.1", hung.redis_port), timeout=30) as left:
        left.sendall(b"SET key first\r\nXADD stream * n 0\r\n")
        with left.makefile("rb") as replies:
            ok, _, entry_id = (replies.readline() for _ in range(3))
        assert (ok, b"-" in entry_id) == (b"+OK\r\n", True)
        hung.process.send_signal(signal.SIGSTOP)
        try:
            left.sendall(b"SET key old\r\nXADD stream * n 1\r\n")
            wait_until(lambda: master_port(other) not in (None, hung.redis_port))
            with other.client(socket_timeout=30) as client:
                client.set("key", "new")
        finally:
            hung.process.send_signal(signal.SIGCONT)
        with suppress(ConnectionResetError):
            assert left.recv(100) == b""
    with other.client() as client:
        assert (client.get("key"), client.xlen("stream")) == (b"new", 1)


@contextmanager
def starved(node):
    has_ended = threading.Event()

    def throttle():
        while not has_ended.wait(0.02):
            node.process.send_signal(signal.SIGSTOP)
            time.sleep(0.4)
            node.process.send_signal(signal.SIGCONT)

    thread = threading.Thread(target=throttle)
    thread.start()
    try:
        yield
    finally:
        has_ended.set()
        thread.join()


@pytest.mark.verify
@pytest.mark.timeout(300)
def test_redis_py_leaves_a_slow_master(cluster):
    slow = master_of(cluster)
    nodes = sorted(cluster.nodes, key=lambda node: node is slow)  # so the client never asks the slow one
    sentinel = redis.Sentinel([("127.0.0.1", node.redis_port) for node in nodes])
    with closing(sentinel.master_for("mymaster")) as client, starved(slow):
        assert client.info()["plait_node_id"] == slow.node_id
        deadline_s = time.monotonic() + 120
        node_id = slow.node_id
        while node_id == slow.node_id:
            assert time.monotonic() < deadline_s
            with suppress(redis.ConnectionError):  # the node may close the connection during a command
                node_id = client.info()["plait_node_id"]
    for each in sentinel.sentinels:
        each.close()


@pytest.mark.verify
@pytest.mark.timeout(900)
@pytest.mark.skipif(not all(map(shutil.which, sentinel_clients.PROGRAMS)), reason="needs Go, Java and Node.js")
def test_libraries_go_on_through_kills_and_restarts(tmp_path):
    commands = sentinel_clients.build_writers()
    ca = Authority(tmp_path, "ca")
    (tmp_path / "password").write_text(ADMIN["password"])
    (tmp_path / "secret").write_text("a secret that only this test's nodes share")
    secrets = (
        "--admin-password-file",
        str(tmp_path / "password"),
        "--cluster-secret-file",
        str(tmp_path / "secret"),
    )
    flags = *tls_flags(ca.issue("node")), *secrets
    login = {"username": "writer", "password": "writer-password", "ssl_ca_certs": ca.file}
    variables = {"REDIS_USER": "writer", "REDIS_PASSWORD": login["password"], "REDIS_CA": ca.file}
    with running_cluster(tmp_path, *flags) as cluster, Processes(tmp_path / "clients") as processes:
        for node in cluster.nodes:
            node.redis_url = node.redis_url.replace("redis:", "rediss:")
        with cluster.native(**ADMIN, tls_ca=ca.file) as admin:
            admin.create_user("writer", login["password"])
            admin.grant("writer", read="from-*", write="from-*", configure="from-*")
        addresses = [f"127.0.0.1:{node.redis_port}" for node in cluster.nodes]
        writers = [
            sentinel_clients.Writer(processes, command, f"from-{library}", addresses, variables)
            for library, command in commands.items()
        ]

        def wait_for_writes():
            now_s = time.monotonic()
            for writer in writers:
                processes.wait_until(lambda writer=writer: writer.has_written_since(now_s), writer.stream)

        wait_for_writes()
        for _ in range(3):
            master = master_of(cluster, **login)
            master.kill()
            wait_for_writes()
            master.start()
        for node in cluster.nodes * 2:
            node.stop()
            wait_for_writes()
            node.start()
        with cluster.nodes[0].client(**login) as client:
            for writer in writers:
                confirmed = len(writer.confirmed_s)
                numbers = [int(fields[b"number"]) for _, fields in client.xrange(writer.stream)]
                assert list(dict.fromkeys(numbers))[:confirmed] == list(range(confirmed))
