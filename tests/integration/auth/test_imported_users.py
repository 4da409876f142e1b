"""Users with RabbitMQ's password hashes and tags."""

import hashlib
import json
import urllib.request
from base64 import b64encode
from unittest.mock import patch

import pika
import pytest
import redis
import trio
from confluent_kafka import Producer

import plait
from cluster.auth.principal import Principal
from node.broker import BrokerSession
from node.metadata.service import Metadata
from tests.integration.amqp.broker import running_broker, wait_until
from tests.integration.auth.logins import ADMIN, SECRET, assert_no_secret, password_flags
from tests.integration.cli.command_line import run_cli
from tests.integration.virtual_logins import PASSWORD, secured
from tests.sampling import sampled_grid

OLD = f"{SECRET}-é"
FLAGS = ("--redis", "127.0.0.1:0", "--http", "127.0.0.1:0", "--kafka", "127.0.0.1:0")


def salted(password, algorithm="sha256"):
    return b64encode(b"salt" + hashlib.new(algorithm, b"salt" + password.encode()).digest()).decode()


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    folder = tmp_path_factory.mktemp("imported")
    with running_broker(folder, *password_flags(folder), *FLAGS) as running:
        yield running
    assert_no_secret(running.log.read_text())
    assert salted(OLD) not in running.log.read_text()


def cli(broker, *arguments):
    server = f"plait://admin:{ADMIN['password']}@{broker.ready['native']}"
    done = run_cli([*map(str, arguments), "--server", server], stdin=b"", env={}, cwd=None, timeout_s=60)
    assert done.returncode == 0, done
    return done.stdout.decode()


def import_user(broker, name, **fields):
    file = broker.log.with_name("users.json")
    permission = {"user": name, "vhost": "/", "configure": ".*", "write": ".*", "read": ".*"}
    file.write_text(json.dumps({"users": [{"name": name, **fields}], "permissions": [permission]}))
    return cli(broker, "import", "rabbitmq", file)


def listed(broker, name):
    with broker.native(**ADMIN) as admin:
        return next(each for each in admin.users() if each["name"] == name)


def amqp(broker, name, password=OLD):
    return broker.connect(credentials=pika.PlainCredentials(name, password))


@sampled_grid(algorithm=["sha256", "sha512", "md5"], named=[True, False])
def test_the_first_login_replaces_the_hash_and_stays_open(broker, algorithm, named):
    name, fields = (
        f"{algorithm}-{named}",
        {"hashing_algorithm": f"rabbit_password_hashing_{algorithm}"} if named else {},
    )
    import_user(broker, name, password_hash=salted(OLD, algorithm), tags="monitoring,policymaker", **fields)
    with pytest.raises(pika.exceptions.ProbableAuthenticationError):
        amqp(broker, name, "wrong")
    assert listed(broker, name)["login"] == "imported"
    with amqp(broker, name) as connection:
        wait_until(lambda: listed(broker, name)["login"] == "scram")
        with broker.native(user=name, password=OLD) as client:
            assert connection.channel().is_open
            client.change_password(f"{SECRET}-new")
        with pytest.raises(pika.exceptions.ConnectionClosedByBroker):
            wait_until(lambda: connection.process_data_events(0.1))
    assert listed(broker, name)["tags"] == ["monitoring", "policymaker"]


def test_redis_http_and_kafka_logins_replace_the_hash(broker):
    for name in (names := ("redis", "http", "kafka")):
        import_user(broker, name, password_hash=salted(OLD))
    with redis.Redis(*broker.ready["redis"].split(":"), username="redis", password=OLD) as client:
        assert client.ping()
    basic = {"Authorization": "Basic " + b64encode(f"http:{OLD}".encode()).decode()}
    urllib.request.urlopen(
        urllib.request.Request(f"http://{broker.ready['http']}/api/v1/queues", headers=basic)
    ).close()
    sasl = {
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": "PLAIN",
        "sasl.username": "kafka",
        "sasl.password": OLD,
    }
    assert Producer({"bootstrap.servers": broker.ready["kafka"], **sasl}).list_topics(timeout=60).brokers
    wait_until(lambda: all(listed(broker, name)["login"] == "scram" for name in names))


def test_a_scram_login_before_that_is_explained_to_the_operator(broker):
    import_user(broker, "early", password_hash=salted(OLD))
    with pytest.raises(plait.AuthenticationFailed, match="wrong user name or password"):
        broker.native(user="early", password=OLD).__enter__()
    wait_until(lambda: "SCRAM cannot check" in broker.log.read_text())
    assert "imported login cannot use SCRAM" in cli(broker, "user", "list")


@pytest.mark.parametrize("password_hash", ["", None, "not base64", "c2FsdA==", salted("")])
def test_no_password_is_accepted_without_a_usable_hash(broker, password_hash):
    name = f"without-{password_hash!s:.4}"
    import_user(broker, name, password_hash=password_hash)
    for password in ("", "None"):
        with pytest.raises(pika.exceptions.ProbableAuthenticationError):
            amqp(broker, name, password)


def test_a_password_that_saslprep_prohibits_keeps_working(broker):
    import_user(broker, "emoji", password_hash=salted("🐇"))
    amqp(broker, "emoji", "🐇").close()
    wait_until(lambda: listed(broker, "emoji")["login"] == "scram")
    amqp(broker, "emoji", "🐇").close()


def test_an_impersonator_may_publish_with_another_user_id(broker):
    import_user(broker, "shovel", password=OLD, tags=["impersonator"])
    with amqp(broker, "shovel") as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare("q", durable=True)
        channel.basic_publish("", "q", b"m", pika.BasicProperties(user_id="other"))
        assert channel.basic_get("q")[1].user_id == "other"


@pytest.mark.verify
def test_a_backup_keeps_the_hash_and_the_tags(tmp_path):
    for name in ("old", "new"):
        (folder := tmp_path / name).mkdir()
        with running_broker(folder, *password_flags(folder)) as broker:
            if name == "old":
                import_user(broker, "kim", password_hash=salted(OLD), tags=["monitoring"])
            cli(broker, "backup" if name == "old" else "restore", tmp_path / "backup")
            assert listed(broker, "kim")["tags"] == ["monitoring"]
            amqp(broker, "kim").close()


@secured
async def test_a_login_succeeds_although_the_new_hash_cannot_be_stored(site):
    await site.admin.put_user("kim", rabbitmq_hash=("", salted(PASSWORD)), tags=[])
    login = site.broker.auth.new_login("host", pytest.fail)
    with patch.object(Metadata, "submit", side_effect=plait.Unavailable("no majority")) as submit:
        await login.check_password("kim", PASSWORD)
        await trio.sleep(1)
    assert (login.principal.user, submit.call_count) == ("kim", 1)
    await site.broker.auth.new_login("host", pytest.fail).check_password("kim", PASSWORD)
    await trio.sleep(1)
    assert (await site.connect("kim")).user == "kim"


@secured
async def test_put_keeps_an_unchanged_password_and_the_last_administrator(site):
    users, imported = BrokerSession(site.broker, Principal("admin"), "").users, ("", salted(PASSWORD))
    assert await users.put("kim", rabbitmq_hash=imported, tags=[]).wait()
    await site.broker.auth.new_login("host", pytest.fail).check_password("kim", PASSWORD)
    await trio.sleep(1)
    for given in ({}, {"password": PASSWORD}, {"rabbitmq_hash": imported}):
        assert not await users.put("kim", tags=["management"], **given).wait()
        await site.connect("kim")
    assert await users.put("sam", password=PASSWORD, tags=["monitoring"]).wait()
    await site.connect("sam")
    await users.set_administrator("sam", True).wait()
    await users.set_administrator("sam", False).wait()
    assert [each.tags for each in await users.names().wait()] == [
        ["administrator"],
        ["management"],
        ["monitoring"],
    ]
    with pytest.raises(plait.InUse):
        await users.put("admin", tags=[]).wait()
    with pytest.raises(plait.BadRequest, match="size of sha256"):
        users.put("kim", rabbitmq_hash=("rabbit_password_hashing_md5", imported[1]), tags=[])
    with pytest.raises(plait.PermissionDenied):
        BrokerSession(site.broker, Principal("kim"), "").users.put("kim", tags=["administrator"])


@pytest.mark.parametrize(("keys", "is_imported"), [("^eu", False), (".*", True)])
def test_a_permission_is_not_imported_without_the_topic_permission_that_narrows_it(broker, keys, is_imported):
    name = f"narrowed-{is_imported}"
    holder = {"user": name, "vhost": "/"}
    file = broker.log.with_name("narrowed.json")
    export = {
        "users": [{"name": name, "password_hash": salted(OLD)}],
        "permissions": [holder | {"configure": ".*", "write": ".*", "read": ".*"}],
        "topic_permissions": [holder | {"exchange": "amq.topic", "write": keys, "read": ".*"}],
    }
    file.write_text(json.dumps(export))
    server = f"plait://admin:{ADMIN['password']}@{broker.ready['native']}"
    done = run_cli(
        ["import", "rabbitmq", str(file), "--server", server], stdin=b"", env={}, cwd=None, timeout_s=60
    )
    assert (done.returncode == 0) == bool(listed(broker, name)["permissions"]) == is_imported
