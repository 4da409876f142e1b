"""What a new password does to open connections and to logins."""

import pika
import pytest
from confluent_kafka import admin as kafka

import plait
from tests.integration.amqp.broker import wait_until
from tests.integration.auth.identity import Site, produce, running_site
from tests.integration.auth.logins import ADMIN, cli
from tests.integration.kafka.broker import running


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with running_site(tmp_path_factory.mktemp("passwords")) as site:
        yield site


def set_through_kafka(site, user, password, mechanism=kafka.ScramMechanism.SCRAM_SHA_256):
    info = kafka.ScramCredentialInfo(mechanism, 4_096)
    admin = kafka.AdminClient(site.kafka("PLAIN", *ADMIN.values()))
    admin.alter_user_scram_credentials([kafka.UserScramCredentialUpsertion(user, info, password.encode())])[
        user
    ].result()


def set_through_rabbitmq(site, user, password):
    assert site.api("rabbitmq_api", "PUT", f"/api/users/{user}", {"password": password, "tags": ""})[0] == 204


def set_through_sdk(site, user, password):
    site.admin.change_password(password, user=user)


def set_through_console(site, user, password):
    assert site.api("http", "PATCH", f"/api/v1/users/{user}", {"password": password})[0] == 200


def valid_with_sha_512(site, user, *passwords):
    return [each for each in passwords if produce(site.kafka("SCRAM-SHA-512", user, each), "events") is None]


def is_valid(site, user, password):
    """Return the one answer of SCRAM and a plain login."""
    try:
        with site.native(user=user, password=password):
            site.amqp(user, password).close()
    except plait.AuthenticationFailed:
        with pytest.raises(pika.exceptions.ProbableAuthenticationError):
            site.amqp(user, password)
        return False
    return True


@pytest.mark.parametrize("set_password", [set_through_kafka, set_through_rabbitmq])
def test_other_brokers_apis_leave_connections_alone(site, set_password):
    connection = site.amqp(user := site.user("old"), "old")
    session = site.api("http", "POST", "/api/v1/session", {"user": user, "password": "old"})[1]["token"]
    set_password(site, user, "new")
    assert [is_valid(site, user, each) for each in ("old", "new")] == [False, True]
    assert connection.channel().is_open
    assert site.api("http", "GET", "/api/v1/queues", token=session)[0] == 401
    assert cli(site, "user", "disconnect", user)[0] == 0
    with pytest.raises(pika.exceptions.ConnectionClosedByBroker):
        connection.sleep(30)
    assert is_valid(site, user, "new")


@pytest.mark.verify
def test_old_password_stays_valid_for_the_stated_time(site):
    set_through_kafka(site, user := site.user(), "old")
    old = site.amqp(user, "old")
    for _ in range(2):
        assert cli(site, "user", "passwd", user, "--keep-old", "1h", stdin="new")[0] == 0
    with pytest.raises(plait.InUse, match="two valid passwords"):
        site.admin.change_password("third", user=user, keep_old_s=60)
    assert [is_valid(site, user, each) for each in ("old", "new", "third")] == [True, True, False]
    assert old.channel().is_open
    with site.redis(username=user, password="new") as new:
        number = new.client_id()
        assert cli(site, "user", "passwd", user, "--keep-old", "0s", stdin="new")[0] == 0
        wait_until(lambda: site.connected(user) == ["redis"])
        assert new.client_id() == number
    assert not is_valid(site, user, "old")


def test_rotation_can_be_undone_and_a_plain_change_ends_it(site):
    user = site.user("old")
    for password, keep_old_s in (("mistake", 600), ("old", 0), ("new", 600)):
        site.admin.change_password(password, user=user, keep_old_s=keep_old_s)
    assert [is_valid(site, user, each) for each in ("mistake", "old")] == [False, True]
    set_through_sdk(site, user, "last")
    assert [is_valid(site, user, each) for each in ("old", "new", "last")] == [False, False, True]


@pytest.mark.parametrize("set_password", [set_through_kafka, set_through_rabbitmq, set_through_sdk])
def test_password_that_saslprep_changes_or_prohibits_works_everywhere(site, set_password):
    for password in ("5 \N{MICRO SIGN}s", "\N{KEY}"):
        set_password(site, user := site.user(), password)
        assert is_valid(site, user, password)
        assert produce(site.kafka("SCRAM-SHA-256", user, password), "spellings") is None


def test_admin_password_file_sets_both_mechanisms(site):
    assert valid_with_sha_512(site, "admin", ADMIN["password"])


@pytest.mark.parametrize("set_password", [set_through_rabbitmq, set_through_sdk, set_through_console])
def test_new_password_replaces_the_sha_512_credential(site, set_password):
    user = site.user()
    set_through_kafka(site, user, "old", kafka.ScramMechanism.SCRAM_SHA_512)
    set_password(site, user, "new")
    assert valid_with_sha_512(site, user, "old", "new") == ["new"]


def test_rotation_overlaps_for_a_sha_512_credential_from_kafka(site):
    user = site.user()
    set_through_kafka(site, user, "old", kafka.ScramMechanism.SCRAM_SHA_512)
    site.admin.change_password("new", user=user, keep_old_s=600)
    set_through_console(site, user, "new")
    assert valid_with_sha_512(site, user, "old", "new") == ["old", "new"]
    site.admin.change_password("old", user=user, keep_old_s=0)
    assert valid_with_sha_512(site, user, "old", "new") == ["old"]


def test_scram_clients_work_before_authentication_is_on(tmp_path):
    site = Site(tmp_path)
    with running(site), site.native() as client:
        client.create_user("shop", "right")
        assert produce(site.kafka("SCRAM-SHA-256", "shop", "right"), "events") is None
        assert valid_with_sha_512(site, "shop", "right", "wrong") == ["right"]
