"""The audit log, and ports that are open or only read."""

import json
from urllib.parse import quote

import jwt
import pika
import pytest
from confluent_kafka.admin import AdminClient
from structlog.testing import capture_logs

import plait
from plait.cli import app
from plait.config.settings import Settings
from server.console import warn_if_open
from tests.integration.auth.identity import Site, running_site
from tests.integration.auth.logins import ADMIN, SECRET, assert_no_secret
from tests.integration.kafka.broker import running
from tests.sim.cluster.gateways.logins import KEY, KEY_SET

ISSUER = {
    "url": "url",
    "audience": "plait",
    "user_claim": "groups",
    "users": [["on-call", "admin"]],
    **json.loads(KEY_SET),
}


@pytest.mark.verify
def test_each_change_and_refusal_says_who_what_and_from_where(tmp_path):
    with running_site(tmp_path) as site:
        site.admin.topic("events")
        site.admin.queue("jobs")
        kafka = AdminClient(site.kafka("PLAIN", *ADMIN.values()))
        kafka.delete_topics(["events"])["events"].result()
        site.api("http", "POST", "/api/v1/users", {"name": "kim", "password": SECRET})
        site.api("rabbitmq_api", "DELETE", "/api/users/kim")
        site.redis(username="admin", password=ADMIN["password"]).flushdb()
        with site.amqp(*ADMIN.values()) as connection:
            channel = connection.channel()
            channel.queue_bind(channel.queue_declare("", exclusive=True).method.queue, "amq.fanout")
            for _ in range(110):  # more than the log's limit on repeats
                channel.queue_purge("jobs")
        with pytest.raises(pika.exceptions.ProbableAuthenticationError):
            site.amqp("ghost\n", SECRET)
        listed = site.api("http", "GET", "/api/v1/audit?limit=1000")[1]["items"]
        logged = [each for each in site.events("administrative request") if "routine" not in each]
        for entries in (listed, logged + site.events("login failed")):
            fields = [
                tuple(str(each[name]) for name in ("user", "protocol", "action", "target"))
                for each in entries
                if each["source"] == "127.0.0.1"
            ]
            assert sorted(fields) == [
                *[("admin", "amqp", "purge", "jobs")] * 110,
                ("admin", "http", "create or update a user", "kim"),
                ("admin", "kafka", "delete", "events"),
                ("admin", "native", "create queue", "jobs"),
                ("admin", "native", "create topic", "events"),
                ("admin", "rabbitmq_api", "delete a user", "kim"),
                ("admin", "redis", "flush", "[0]"),
                ("ghost\n", "amqp", "log in", ""),
            ]
        assert {each["outcome"] for each in listed} == {"done", "refused"}
        assert_no_secret(site.log.read_text() + str(listed))
        token = site.api("http", "POST", "/api/v1/session", {"user": site.user("pw"), "password": "pw"})[1][
            "token"
        ]
        assert site.api("http", "GET", "/api/v1/audit", token=token)[0] == 403


def test_view_mode_only_reads_and_metrics_refuse_a_rebound_page(tmp_path):
    with running(site := Site(tmp_path, "--console", "view")), site.native() as client:
        client.queue("jobs").publish(b"kept")
        for port, path in (("http", "/api/v1/queues/jobs"), ("rabbitmq_api", "/api/queues/%2F/jobs")):
            assert [site.api(port, method, path)[0] for method in ("DELETE", "GET")] == [403, 200]
        assert site.api("http", "POST", "/api/v1/queues/jobs/purge", {})[1]["code"] == "read_only"
        (entry,) = site.api("http", "GET", "/api/v1/audit")[1]["items"]
        assert (entry["user"], entry["source"], entry["action"]) == ("", "127.0.0.1", "create queue")
        for status, headers in (
            (200, {"Host": "plait-0.plait", "User-Agent": "Prometheus/3.0"}),
            (200, {"User-Agent": "Mozilla/5.0"}),
            (403, {"Host": "rebound.test", "User-Agent": "Mozilla/5.0"}),
            (403, {"Host": "rebound.test", "Accept-Language": "*"}),
        ):
            assert site.api("http", "GET", "/metrics", **headers)[0] == status


@pytest.mark.parametrize(
    ("console", "host", "login_required", "ports"),
    [
        ("on", "0.0.0.0", False, ["http", "rabbitmq_api"]),
        ("view", "[::]", False, ["http", "rabbitmq_api"]),
        ("auto", "0.0.0.0", False, ["rabbitmq_api"]),
        ("on", "0.0.0.0", True, []),
        ("on", "[::1]", False, []),
    ],
)
def test_open_port_is_reported_at_startup(console, host, login_required, ports):
    with capture_logs() as logged:
        warn_if_open(Settings(console=console), {"http": f"{host}:1", "rabbitmq_api": f"{host}:2"}, login_required)
    assert [each["port"] for each in logged] == ports
    assert all(("administrator" in each["why"]) == (console != "view") for each in logged)


@pytest.mark.verify
def test_log_has_the_holder_values_outcomes_and_reads_at_any_level(tmp_path):
    def entry(event, action):
        return [found for found in site.events(f"administrative {event}") if found["action"] == action][-1]

    with running_site(tmp_path, "--log-level", "error") as site:
        site.admin.queue("jobs", lease_ms=1_000).change(lease_ms=2_000)
        change = entry("request", "change settings")
        assert (change["was"], change["settings"]) == ({"lease_ms": "1000"}, {"lease_ms": "2000"})
        outcome = entry("outcome", "change settings")
        assert (outcome["request"], outcome["outcome"]) == (change["request"], "done")

        assert site.api("rabbitmq_api", "GET", "/api/definitions")[0] == 200
        assert entry("request", "export definitions")["reads"] == "password hashes"
        server = f"plait://admin:{quote(ADMIN['password'])}@{site.ready['native']}"
        assert app.run(["backup", (tmp_path / "archive").as_uri(), "--server", server]) == 0
        assert "access keys" in entry("request", "read the definitions for a backup")["reads"]

        (tmp_path / "file.json").write_text(json.dumps({"issuers": {"company": ISSUER}}))
        assert app.run(["apply", str(tmp_path / "file.json"), "--server", server]) == 0
        assert entry("request", "apply definitions: create")["values"]["users"] == [["on-call", "admin"]]
        (tmp_path / "file.json").write_text(json.dumps({"issuers": {}}))
        assert app.run(["apply", str(tmp_path / "file.json"), "--prune", "--server", server]) == 1
        assert entry("outcome", "apply definitions")["outcome"] == "bad_request"
        claims = {"iss": "url", "aud": "plait", "exp": 2**33, "sub": "u1", "email": "ann@example.test"}
        token = jwt.encode(claims | {"groups": ["on-call"]}, KEY, "EdDSA")
        with site.native(token=token) as client, pytest.raises(plait.NotFound):
            client.delete_user("absent")
        failed = entry("outcome", "delete a user")
        assert (failed["issuer"], failed["subject"], failed["outcome"]) == ("company", "u1", "not_found")
        listed = site.api("http", "GET", "/api/v1/audit")[1]["items"]
        assert ("u1 (ann@example.test)", "not_found") in [(row["subject"], row["outcome"]) for row in listed]
        assert token not in site.log.read_text()
