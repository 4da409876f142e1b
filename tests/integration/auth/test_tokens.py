"""Logins with tokens in every protocol."""

import json
import time
from functools import partial
from threading import Event

import confluent_kafka
import pika
import pytest
import redis

import plait
from gateways.common.listener import HANDSHAKES_UNPACED
from gateways.kafka.errors import Code
from gateways.kafka.schemas.sasl import SASL_AUTHENTICATE, SASL_HANDSHAKE
from plait.client.network.tokens import TokenLogin, token_from_environment
from tests.compare.tokens import log_in_together
from tests.integration.amqp.broker import wait_until
from tests.integration.auth.identity import AUDIENCE, Provider, produce, running_site
from tests.integration.auth.logins import cli

PROVIDER = Provider()
token_of = PROVIDER.token


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with running_site(folder := tmp_path_factory.mktemp("tokens")) as site:
        (keys := folder / "keys.json").write_text(PROVIDER.key_set, encoding="utf-16")
        added = cli(
            site, "issuer", "add", "main", "--url", PROVIDER.url, "--audience", AUDIENCE, "--keys", str(keys)
        )
        assert added == (0, "issuer main is trusted\n")
        yield site


def bearer(raw, token):
    assert raw.call(SASL_HANDSHAKE, 1, mechanism="OAUTHBEARER").error_code == 0
    return raw.call(SASL_AUTHENTICATE, 1, auth_bytes=f"n,,\1auth=Bearer {token}\1\1".encode())


def logged_in_as(site, token):
    with site.native(token=token) as client:
        return client.user


@pytest.mark.verify
def test_token_works_in_every_protocol(site, tmp_path):
    token = token_of(user := site.user(), padding="x" * 10_000)
    assert logged_in_as(site, token) == user
    assert produce(site.kafka("OAUTHBEARER", oauth_cb=lambda _: (token, time.time() + 600)), user) is None
    with site.amqp("ignored", token) as connection, site.redis(password=token) as strings:
        (channel := connection.channel()).confirm_delivery()
        channel.basic_publish("", "nowhere", b"", pika.BasicProperties(user_id=user))
        assert strings.client_info()["user"] == user
    assert site.api("http", "GET", "/api/v1/session", token=token)[1]["user"] == user
    assert site.api("http", "GET", "/api/v1/users", token=token)[0] == 403
    assert site.api("rabbitmq_api", "GET", "/api/whoami", token=token)[1]["name"] == user
    (tmp_path / "token").write_text(token + "\n")
    assert (
        f"user '{user}' has no admin" in cli(site, "issuer", "list", PLAIT_TOKEN_FILE=str(tmp_path / "token"))[1]
    )


def test_bad_tokens_are_refused_and_logged_without_the_token(site):
    user = site.user()
    for why, token in {
        "signature is wrong": Provider().token(user),
        "has expired": token_of(user, -1),
        "not signed": f"eyJhbGciOiJub25lIn0.{token_of(user).split('.')[1]}.",
        "another audience": token_of(user, aud="other"),
        "more than 15,000": token_of(user, padding="x" * 11_300),
        "no existing user": token_of("nobody"),
    }.items():
        with site.raw() as raw:
            assert why in bearer(raw, token).error_message
        with pytest.raises(pika.exceptions.ProbableAuthenticationError):
            site.amqp(user, token)
        with pytest.raises(redis.AuthenticationError):
            site.redis(password=token).ping()
        with pytest.raises(plait.AuthenticationFailed):
            logged_in_as(site, token)
        assert site.api("http", "GET", "/api/v1/queues", token=token)[0] == 401
        assert site.api("rabbitmq_api", "GET", "/api/whoami", token=token)[0] == 401
        logged = {each["protocol"] for each in site.events("login failed") if why in each.get("why", "")}
        assert logged >= {"kafka", "amqp", "redis", "http", "rabbitmq_api"}
    with pytest.raises(pika.exceptions.AMQPConnectionError):
        site.amqp(user, token_of(user, padding="x" * 20_000))
    assert "too large" in site.events("login failed")[-1]["why"]
    assert "eyJ" not in site.log.read_text()
    site.amqp(user, token_of(user)).close()


@pytest.mark.verify
def test_connections_end_at_expiry_unless_they_renew(site):
    idle, busy, errors = site.user(), site.user(), []
    lifetime_s = 5

    def connect(user, token):
        raw = site.raw()
        assert 0 < bearer(raw, token_of(user, lifetime_s)).session_lifetime_ms <= lifetime_s * 1_000
        (strings := site.redis(password=token_of(user, lifetime_s))).ping()
        (client := site.native(token=token)).list()
        return raw, strings, site.amqp("", token_of(user, lifetime_s)), client

    renewing = connect(busy, lambda: token_of(busy, lifetime_s))
    assert bearer(renewing[0], token_of(busy)).session_lifetime_ms > 500_000
    renewing[1].auth(token_of(busy))
    renewing[2].update_secret(token_of(busy), "renewal")
    config = site.kafka("OAUTHBEARER", oauth_cb=lambda _: (token_of(busy, lifetime_s), time.time() + 3))
    producer = confluent_kafka.Producer(config | {"error_cb": errors.append})
    producer.produce(busy, b"")
    assert producer.flush(30) == 0
    expiring = connect(idle, token_of(idle, lifetime_s))
    while site.connected(idle):
        producer.produce(busy, b"", on_delivery=lambda error, _: error and errors.append(error))
        producer.flush(30)
        time.sleep(0.1)
    assert site.connected(busy) == ["amqp", "kafka", "native", "redis"]
    assert [each["user"] for each in site.events("login ended") if each["user"] in (idle, busy)] == [idle] * 4
    assert not errors
    with pytest.raises(plait.AuthenticationFailed, match="expired"):
        expiring[3].list()
    for each in (*renewing[1:], expiring[3]):
        each.close()


def test_renewal_cannot_change_the_user(site):
    token = token_of(site.user())
    with site.raw() as raw:
        assert [bearer(raw, each).error_code for each in (token, token_of("admin"))] == [
            0,
            Code.SASL_AUTHENTICATION_FAILED,
        ]
    with pytest.raises(pika.exceptions.ConnectionClosedByBroker, match="530"):
        site.amqp("", token).update_secret(token_of("admin"), "renewal")


def test_token_cannot_create_a_credential_that_outlasts_it(site):
    with site.native(token=token_of(site.user())) as client:
        for attempt in (client.create_access_key, lambda: client.change_password("mine")):
            with pytest.raises(plait.PermissionDenied):
                attempt()


def test_password_may_look_like_a_token(site):
    with site.redis(username=(user := site.user(password := token_of("nobody"))), password=password) as strings:
        assert strings.client_info()["user"] == user


def test_fetched_keys_follow_a_rotation_and_outlast_the_provider(site):
    user = site.user()
    with Provider().serving() as provider:
        settings = {"url": provider.url, "audience": AUDIENCE, "user_claim": "groups", "users": {"shop": user}}
        site.admin.add_issuer("fetched", **settings)
        provider.rotate()
        token = provider.token("admin", groups=["staff", "shop"])
        assert logged_in_as(site, token) == user
        with pytest.raises(plait.AuthenticationFailed, match="no existing user"):
            logged_in_as(site, provider.token("admin", groups="admin"))
        for provider.key_id in "abcdefgh":
            assert site.api("http", "GET", "/api/v1/queues", token=provider.token(user))[0] == 401
        assert provider.requests.count("/keys") == 4
    before = site.admin.issuers()
    site.admin.add_issuer("fetched", **settings)
    with pytest.raises(plait.BadRequest, match="cannot read"):
        site.admin.add_issuer("fetched", url=provider.url + "/other", audience=AUDIENCE)
    assert site.admin.issuers() == before
    assert before[-1] | settings == before[-1]
    connection = site.amqp("", token)
    site.admin.remove_issuer("fetched")
    with pytest.raises(pika.exceptions.ConnectionClosedByBroker, match="was removed"):
        connection.sleep(30)
    wait_until(lambda: not site.connected(user))


def test_provider_may_replace_a_key_and_keep_its_id(site):
    user = site.user()
    with Provider().serving() as provider:
        site.admin.add_issuer("same id", url=provider.url, audience=AUDIENCE)
        withdrawn = provider.token(user)
        provider.keys.clear()
        provider.rotate()
        assert logged_in_as(site, provider.token(user)) == user
        assert site.api("http", "GET", "/api/v1/queues", token=withdrawn)[0] == 401
    site.admin.remove_issuer("same id")


def test_removing_a_mapping_ends_its_logins_and_widens_nothing_unasked(site):
    reader = site.user()
    add = partial(
        site.admin.add_issuer,
        "roles",
        url=PROVIDER.url,
        audience="roles",
        keys=PROVIDER.key_set,
        user_claim="realm_access.roles",
    )

    def token(roles):
        return token_of("kim", aud="roles", realm_access={"roles": roles})

    add(users={"trainee": reader, "staff": "admin"})
    trainee = site.amqp("", token(["staff", "trainee"]))
    with site.amqp("", token(["staff"])) as staff:
        with pytest.raises(plait.BadRequest, match="remove the issuer"):
            add(force=True)
        with pytest.raises(plait.BadRequest, match="log in as 'admin'"):
            add(users={"staff": "admin"})
        assert trainee.channel().is_open
        add(users={"staff": "admin"}, force=True)
        with pytest.raises(pika.exceptions.ConnectionClosedByBroker, match="no longer maps"):
            trainee.sleep(30)
        assert staff.channel().is_open
    add(claim_is_user=True)
    assert logged_in_as(site, token(reader)) == reader
    site.admin.remove_issuer("roles")


def test_scope_of_an_existing_issuer_is_split_only_on_request(site):
    user = site.user()
    add = partial(
        site.admin.add_issuer,
        "pool",
        url=PROVIDER.url,
        audience="app",
        audience_claim="client_id",
        keys=PROVIDER.key_set,
        user_claim="scope",
        users={"orders/write": user},
    )
    token = token_of("app", aud=None, client_id="app", scope="openid orders/write")
    add(expand_claim=False)
    add()
    with pytest.raises(plait.AuthenticationFailed, match="expand_claim"):
        logged_in_as(site, token)
    add(expand_claim=True)
    assert logged_in_as(site, token) == user
    site.admin.remove_issuer("pool")


@pytest.mark.verify
def test_backup_restores_token_logins(site, tmp_path):
    user = site.user()
    assert cli(site, "backup", str(tmp_path / "backup"))[0] == 0
    with running_site(tmp_path) as restored:
        assert cli(restored, "restore", str(tmp_path / "backup"))[0] == 0
        assert logged_in_as(restored, token_of(user)) == user


@pytest.mark.verify
def test_issuer_commands_explain_mistakes_and_read_back(site, tmp_path):
    add = "issuer", "add", "second", "--url", "https://second.example", "--audience", AUDIENCE
    keys = "--keys", str(tmp_path / "keys.json")
    assert "cannot read the keys" in cli(site, *add, *keys)[1]
    (tmp_path / "keys.json").write_text("<html>")
    assert "not a JSON Web Key Set" in cli(site, *add, *keys)[1]
    (tmp_path / "keys.json").write_text(PROVIDER.key_set)
    assert "VALUE=USER" in cli(site, *add, *keys, "--map", "billing")[1]
    assert "two users" in cli(site, *add, *keys, "--map", "a=billing", "--map", "a=admin")[1]
    assert cli(site, *add, *keys, "--map", "a=b=billing")[0] == 0
    listed = {each["name"]: each for each in json.loads(cli(site, "issuer", "list", "--json")[1])}
    assert listed["second"]["users"] == {"a=b": "billing"}
    assert cli(site, "issuer", "remove", "second") == (0, "removed issuer second\n")
    assert "second" not in cli(site, "issuer", "list")[1]


async def test_last_token_is_used_while_its_function_fails():
    tokens = []

    async def fetch():
        return tokens.pop()

    login = TokenLogin(fetch)
    with pytest.raises(plait.Unavailable, match="IndexError"):
        await login.get()
    for invalid in (None, " ", "é"):
        tokens.append(invalid)
        with pytest.raises(plait.AuthenticationFailed, match="ASCII"):
            await login.get()
    tokens.append("first\n")
    assert [await login.get(), await login.get()] == ["first", "first"]


def test_token_variables_are_checked(tmp_path, monkeypatch):
    for name, problem in ("PLAIT_TOKEN_FILE", "cannot read a token"), ("PLAIT_TOKEN", "both set"):
        monkeypatch.setenv(name, str(tmp_path / "absent"))
        with pytest.raises(plait.BadRequest, match=problem):
            token_from_environment()


def test_a_crowd_that_is_paced_logs_in(site):
    done, message = Event(), f"n,,\1auth=Bearer {token_of(site.user())}\1\1"
    log_in_together(site.bootstrap, "OAUTHBEARER", [message] * 2 * HANDSHAKES_UNPACED, done)
    assert done.is_set()


def test_only_a_mapping_selects_an_administrator(site):
    with pytest.raises(plait.AuthenticationFailed, match="is an administrator"):
        logged_in_as(site, token_of("admin"))
    provider = Provider()
    settings = {"url": provider.url, "audience": "operators", "keys": provider.key_set}
    site.admin.add_issuer("operators", users={"ada": "admin"}, **settings)
    assert logged_in_as(site, provider.token("ada", aud="operators")) == "admin"
    site.admin.remove_issuer("operators")
