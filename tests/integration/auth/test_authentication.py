"""Users and logins, against broker processes."""

import re
import socket
import urllib.request
from contextlib import ExitStack

import anyio
import pytest
import trustme
from scramp import ScramClient

import plait
from plait.broker_process import BrokerFailed, BrokerProcess
from plait.client.network import login
from plait.wire.native import responses
from plait.wire.native.frames import FrameReader, encode_frame
from plait.wire.native.requests import core, users
from tests.integration.auth.logins import ADMIN, CLUSTER_SECRET, SECRET, assert_no_secret, cli, password_flags
from tests.integration.clusters import free_port


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    folder = tmp_path_factory.mktemp("auth")
    with BrokerProcess(folder, [*password_flags(folder), "--log-level", "debug"]) as process:
        yield process
    assert_no_secret((folder / "broker.log").read_text())
    stored = b"".join(path.read_bytes() for path in (folder / "data").rglob("*") if path.is_file())
    assert SECRET.encode() not in stored


@pytest.fixture(scope="module")
def admin(broker):
    with plait.blocking.connect(broker.address, **ADMIN) as client:
        yield client


def log_in(broker, **credentials):
    with plait.blocking.connect(broker.address, **credentials) as client:
        return client.user


class Raw:
    """A native connection that logs in with scramp's own client."""

    def __init__(self, broker):
        host, port = broker.address.split(":")
        self.socket = socket.create_connection((host, int(port)), timeout=20)
        self._reader = FrameReader()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.socket.close()

    def ask(self, request):
        self.socket.sendall(b"".join(encode_frame(request.head())))
        return self.read()

    def read(self):
        while (frame := next(self._reader.frames(), None)) is None:
            if not (data := self.socket.recv(4096)):
                return None
            self._reader.feed(data)
        return responses.parse_response(*frame)

    def challenge(self, user, password):
        self.scram = ScramClient(["SCRAM-SHA-256"], user, password)
        [first] = self.ask(core.Hello(options={"scram": self.scram.get_client_first()}, correlation=1)).fields
        self.scram.set_server_first(first)
        return first

    def prove(self):
        return self.ask(users.Authenticate(self.scram.get_client_final(), correlation=2))

    def log_in(self, user, password):
        self.challenge(user, password)
        self.scram.set_server_final(self.prove().fields[0])
        assert isinstance(self.read(), responses.Welcome)


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_login_with_a_url(broker, backend):
    async def main():
        async with plait.connect(f"plait://admin:{ADMIN['password']}@{broker.address}") as client:
            queue = await client.queue(f"orders-{backend}")
            await queue.publish(b"one")
            assert_no_secret(repr([client, vars(client._connection), await client.cluster_status()]))

    anyio.run(main, backend=backend)


def test_credentials_from_the_environment(broker, monkeypatch):
    monkeypatch.setenv("PLAIT_USER", "admin")
    with pytest.raises(plait.BadRequest, match="has no password"):
        log_in(broker)
    monkeypatch.setenv("PLAIT_PASSWORD_FILE", str(broker.folder / "password"))
    assert log_in(broker) == "admin"
    with pytest.raises(plait.AuthenticationFailed, match="requires a user name"):
        log_in(broker, user="")


def test_unknown_user_looks_like_a_wrong_password(broker):
    errors, challenges = set(), []
    for user in ("admin", "ghost", "ghost"):
        with Raw(broker) as raw:
            challenges.append(raw.challenge(user, f"{SECRET}-wrong").partition(",")[2])
            errors.add(str(raw.prove().error()).replace(user, ""))
            assert raw.read() is None
    assert len(errors) == 1
    assert challenges[0] != challenges[1] == challenges[2]
    assert len({re.sub(r"[^,=]", "x", each) for each in challenges}) == 1
    with pytest.raises(plait.AuthenticationFailed) as caught:
        log_in(broker, user="ghost", password=SECRET)
    assert_no_secret(str(caught.getrepr(style="native")))
    assert re.search(r"login failed.*(127\.0\.0\.1.*ghost|ghost.*127\.0\.0\.1)", broker.log_tail())


def test_failed_logins_are_limited_and_counted_without_locking_out_others(broker):
    with ExitStack() as stack:
        attempts = [stack.enter_context(Raw(broker)) for _ in range(20)]
        for raw in attempts:
            raw.challenge("typo", "wrong")
        proofs = [users.Authenticate(raw.scram.get_client_final(), correlation=2) for raw in attempts]
        codes = [raw.ask(proof).code for raw, proof in zip(attempts, proofs, strict=True)]
    assert codes[:10] == ["authentication_failed"] * 10
    assert "limit_reached" in codes[10:]
    assert log_in(broker, **ADMIN) == "admin"
    with urllib.request.urlopen(f"http://{broker.http}/metrics") as page:
        assert re.search(r'plait_login_failures_total\{reason="throttled"\} [1-9]', page.read().decode())


def test_nothing_is_served_before_the_login(broker):
    with Raw(broker) as raw:
        assert "upgrade the client" in raw.ask(core.Hello(correlation=1)).message
    with Raw(broker) as raw:
        assert "client-first" in raw.ask(core.Hello(options={"scram": "nonsense"}, correlation=1)).message
    for request in (
        users.ListUsers(correlation=2),
        core.Hello(correlation=2),
        users.Authenticate("c=biws", correlation=2),
    ):
        with Raw(broker) as raw:
            raw.challenge("admin", ADMIN["password"])
            assert raw.ask(request).correlation == 0
            assert raw.read() is None
    with Raw(broker) as raw:
        raw.socket.sendall((1_000_000).to_bytes(4) + bytes(20_000))
        assert "before the login" in raw.read().message


def test_names_and_passwords_are_normalized(broker, admin):
    admin.create_user("zoë,a=b", f"{SECRET}\u00ad\u2168")
    assert log_in(broker, user="zoe\u0308,a=b", password=f"{SECRET}IX")
    with pytest.raises(plait.NameInvalid, match="SASLprep"):
        admin.create_user("zoe\u0308", SECRET)
    with pytest.raises(plait.BadRequest, match="SASLprep"):
        admin.create_user("bell", f"{SECRET}\x07")


@pytest.mark.parametrize("change", ["delete", "password"])
def test_changing_a_user_closes_its_connections(broker, admin, change):
    name = f"closed-by-{change}"
    admin.create_user(name, SECRET, administrator=True)
    with (
        Raw(broker) as raw,
        Raw(broker) as halfway,
        plait.blocking.connect(broker.address, user=name, password=SECRET) as client,
    ):
        raw.log_in(name, SECRET)
        halfway.challenge(name, SECRET)
        if change == "password":
            admin.change_password(f"{SECRET}-new", user=name)
        else:
            admin.delete_user(name)
        assert "deleted or has a new password" in raw.read().message
        assert halfway.prove().code == "authentication_failed"
        with pytest.raises(plait.AuthenticationFailed):
            client.list()
    if change == "password":
        admin.delete_user(name)


def test_user_changes_its_own_password_and_stays_connected(broker, admin):
    admin.create_user("kim", SECRET)
    with plait.blocking.connect(broker.address, user="kim", password=SECRET) as client:
        client.change_password(f"{SECRET}-2")
        client.change_password(f"{SECRET}-3")
    assert log_in(broker, user="kim", password=f"{SECRET}-3") == "kim"


@pytest.mark.verify
def test_user_commands(broker):
    assert cli(broker, "user", "create", "lee", stdin=f"{SECRET}\n") == (0, "created user lee\n")
    code, output = cli(broker, "user", "create", "lee", "--password-file", "-", stdin=SECRET)
    assert (code, "already_exists" in output) == (1, True)
    own = {"PLAIT_USER": "lee", "PLAIT_PASSWORD": SECRET}
    assert cli(broker, "user", "passwd", "--password-file", str(broker.folder / "password"), **own)[0] == 0
    assert "authentication_failed" in cli(broker, "user", "list", **own)[1]
    assert re.search(r"lee +no", cli(broker, "user", "list")[1])
    assert cli(broker, "user", "delete", "lee")[0] == 0
    assert "last administrator" in cli(broker, "user", "delete", "admin")[1]
    url = f"plait://admin:{SECRET}@{broker.address}"
    assert cli(broker, "user", "list", "--help", PLAIT_SERVER=url)[0] == 0
    assert cli(broker, "user", "list", "--timeout", "1ms", PLAIT_SERVER=url)[0] == 4


@pytest.mark.verify
def test_restarts_keep_the_password_and_a_lost_one_can_be_reset(tmp_path, monkeypatch):
    derived = []
    derive = login.derive_keys
    monkeypatch.setattr(login, "derive_keys", lambda *inputs: derived.append(1) or derive(*inputs))
    flags = password_flags(tmp_path)
    with BrokerProcess(tmp_path, flags) as broker:
        with plait.blocking.connect(broker.address, **ADMIN) as client:
            client.change_password(f"{SECRET}-lost")
            client.queue("kept")
            broker.stop()
            broker.start()
            assert [each.name for each in client.list()] == ["kept"]
            assert len(derived) == 2, "once for each password, not for each connection"
        broker.stop()
        broker.flags = [*password_flags(tmp_path, f"{SECRET}-new"), "--reset-admin-password"]
        broker.start()
        with plait.blocking.connect(broker.address, user="admin", password=f"{SECRET}-new") as client:
            assert [each.name for each in client.list()] == ["kept"]
        with pytest.raises(plait.AuthenticationFailed):
            log_in(broker, user="admin", password=f"{SECRET}-lost")


def test_invalid_password_file_stops_the_start(tmp_path):
    with pytest.raises(BrokerFailed, match=r"admin_password_file: .* has 2 lines") as caught:
        BrokerProcess(tmp_path, password_flags(tmp_path, f"{SECRET}\nsecond line")).start()
    assert_no_secret(str(caught.value))


@pytest.mark.verify
def test_one_node_turns_authentication_on_for_the_cluster(tmp_path):
    peers = [f"127.0.0.1:{free_port()}" for _ in range(3)]
    nodes = [
        BrokerProcess(tmp_path / str(number), ["--peer", peer, "--initial", ",".join(peers), *CLUSTER_SECRET])
        for number, peer in enumerate(peers)
    ]
    with ExitStack() as stack:
        for node in nodes:
            stack.callback(node.kill)
            node.launch()
        for node in nodes:
            node.wait_ready()
        anonymous = stack.enter_context(Raw(nodes[1]))
        assert isinstance(anonymous.ask(core.Hello(correlation=1)), responses.Welcome)
        prepared = stack.enter_context(plait.blocking.connect(nodes[2].address, **ADMIN))
        queue = prepared.queue("spread", partitions=3)

        nodes[0].stop()
        nodes[0].flags += password_flags(tmp_path)
        nodes[0].start()
        assert "authentication was turned on" in anonymous.read().message
        for number, node in enumerate(nodes):
            with pytest.raises(plait.AuthenticationFailed):
                log_in(node)
            prepared.create_user(f"user-{number}", SECRET)
            assert log_in(node, user=f"user-{number}", password=SECRET)

        leaders = prepared._inner._accumulators.leaders._leaders
        for number in range(2_000):
            queue.publish(b"", key=b"%d" % number)
            if any(each.connection is not None and each.connection.up for each in list(leaders.values())):
                break
        else:
            pytest.fail("no direct connection to a leader logged in")

        for node in nodes:
            node.kill()
        nodes[0].flags = nodes[0].flags[:-2]
        for node in nodes:
            node.launch()
        for node in nodes:
            node.wait_ready()
            with pytest.raises(plait.AuthenticationFailed):
                log_in(node)
        nodes[0].kill()
        nodes[1].kill()
        assert log_in(nodes[2], **ADMIN) == "admin", "operators can log in without a quorum"


def test_login_over_tls_knows_the_source_address(tmp_path):
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(tmp_path / "node.pem")
    tls = ["--tls-cert", str(tmp_path / "node.pem"), "--tls-key", str(tmp_path / "node.pem")]
    with BrokerProcess(tmp_path, [*password_flags(tmp_path), *tls, "--log-format", "json"]) as broker:
        broker.address = f"plaits://{broker.address}"
        assert log_in(broker, tls_ca=tmp_path / "ca.pem", **ADMIN) == "admin"
        with pytest.raises(plait.AuthenticationFailed):
            log_in(broker, tls_ca=tmp_path / "ca.pem", user="admin", password=SECRET)
        assert re.search(r'"source": ?"127.0.0.1"', broker.log_tail())
