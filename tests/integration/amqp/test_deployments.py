"""Administrative requests read back as they were given, can be repeated, and show their damage first."""

from __future__ import annotations

import itertools
import json
import os
import re
import subprocess
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from threading import Event
from unittest.mock import ANY
from urllib.parse import quote

import pika
import pytest

from plait import InUse, NotFound
from plait.cli.app import run
from tests.conformance.sources import venv
from tests.integration.amqp.broker import running_broker, wait_until
from tests.integration.amqp.management_scenarios import EVERYTHING, TAKE
from tests.integration.amqp.test_management import FLAGS, api_of
from tests.integration.auth.logins import ADMIN, password_flags

LOGIN = "{user}:{password}".format(**ADMIN)
QUORUM = {"x-queue-type": "quorum"}


@pytest.fixture(scope="module")
def secured(tmp_path_factory):
    folder = tmp_path_factory.mktemp("deployments")
    with running_broker(folder, *FLAGS, *password_flags(folder)) as broker:
        yield broker


@pytest.fixture
def api(secured):
    return api_of(secured, LOGIN).in_new_host()


@pytest.fixture
def client(secured):
    with secured.native(**ADMIN) as client:
        yield client


@pytest.fixture
def cli(secured, api, capsys):
    def call(line, broker=secured, namespace=api.vhost):
        code = run(
            [*line.split(), f"--server=plait://{LOGIN}@{broker.ready['native']}", f"--namespace={namespace}"]
        )
        output = capsys.readouterr()
        assert code == 0, output
        return json.loads(output.out) if "--json" in line else output.out

    return call


def host(api, name):
    return replace(api, vhost=quote(name, safe=""))


def fill(api, queue, count=1, **arguments):
    api(201, f"PUT queues/$/{queue}", {"durable": True, "arguments": arguments})
    for _ in range(count):
        api.publish(queue, api.vhost)


def test_arguments_tags_and_permissions_read_back(api):
    arguments = QUORUM | {
        "x-quorum-initial-group-size": 3,
        "x-dead-letter-strategy": "at-most-once",
        "é": [{}, 1.5],
    }
    for path, body in {
        "queues/$/q": {"durable": True, "arguments": arguments},
        "users/$": {"tags": ["policymaker", "monitoring"]},
        "permissions/$/$": {"configure": "^$", "write": "^.*$", "read": ""},
        "vhosts/$.eu": {"description": "d", "tags": ["b", "a"], "default_queue_type": "quorum", "tracing": True},
    }.items():
        for status in (201, 204):
            api(status, f"PUT {path}", body)
            found = api(200, f"GET {path}")
            assert {name: found[name] for name in body} == body


def test_similar_names_are_separate_hosts(api):
    fill(api, "q")
    for name in (f"/{api.vhost}", f"{api.vhost}.q", f"{api.vhost}/ é\t", api.vhost * 9, "plait"):
        other = host(api, name)
        other(404, "GET queues/$")
        other(201, "PUT vhosts/$")
        fill(other, "q")
        with other.connect() as connection:
            assert connection.channel().basic_get("q")[2] == other.vhost.encode()
            other(200, "GET vhosts/$/connections", None, [{"vhost": name}])
        other(204, "DELETE vhosts/$")
        with pytest.raises(pika.exceptions.AMQPConnectionError):
            other.connect()
    api(200, "POST queues/$/q/get", TAKE, [{"payload": api.vhost}])


def test_a_host_takes_nothing_with_its_prefix_from_the_default_one(api, client):
    root, before, after, group = host(api, "/"), f"{api.vhost}x", api.vhost, f"{api.vhost}g"
    with client.topic(group).subscribe(f"{group}.billing", shared=True):
        pass
    api(201, f"PUT vhosts/{group}")
    assert group in [each.get("vhost") for each in client.namespaces()]
    for name in (before, after):
        fill(root, f"{name}.created")
        for _ in range(2):
            assert api.request("PUT", f"vhosts/{name}")[0] < 300
            api(201, f"PUT exchanges/{name}/e", {"type": "fanout"})
            fill(host(api, name), "created")
            api(204, f"DELETE vhosts/{name}")
            assert name not in [each["name"] for each in api(200, "GET vhosts")]
        root(200, f"POST queues/$/{name}.created/get", TAKE, [{"payload": "%2F"}])


def test_without_logins_a_host_keeps_what_was_declared_in_it_before(tmp_path):
    with running_broker(tmp_path, *FLAGS) as broker, broker.connect(virtual_host="early") as connection:
        api = api_of(broker)
        connection.channel().queue_declare("q", durable=True)
        fill(api, "orders.q")
        for name, queues in (("early", [{"name": "q"}]), ("orders", [])):
            api(201, f"PUT vhosts/{name}")
            api(200, f"GET queues/{name}", None, queues)
        with broker.native() as client:
            client.queue("unclear.q")
        assert "--adopt" in api(400, "PUT vhosts/unclear")["reason"]


def test_a_host_that_was_stored_as_a_namespace_has_both_spellings(api, client):
    client.create_namespace(name := f"{api.vhost}x")
    fill(slashed := host(api, f"/{name}"), "q")
    slashed(204, "PUT vhosts/$")
    assert "another spelling" in slashed(400, "DELETE vhosts/$")["reason"]
    api(400, "POST definitions", {"vhosts": [{"name": f"/{name}"}, {"name": name}]})
    for each in (slashed, host(api, name)):
        with each.connect() as connection:
            assert connection.channel().queue_declare("q", passive=True).method.message_count == 1


def test_a_refused_deletion_deletes_nothing(api, client):
    fill(api, "q")
    api(204, "POST vhosts/$/deletion/protection")
    api(204, "PUT vhosts/$")
    api(412, "DELETE vhosts/$")
    api(204, "DELETE vhosts/$/deletion/protection")
    api.user("u", "")
    client.set_default_namespace(f"u{api.vhost}", api.vhost)
    api(400, "DELETE vhosts/$")
    api(200, "GET queues/$/q", None, {"messages": 1})


@pytest.mark.verify
def test_the_default_queue_type_and_limits_apply_and_survive_a_backup(api, cli, tmp_path):
    other = host(api, f"{api.vhost}/eu")
    other(201, "PUT vhosts/$")
    fill(other, "old")
    other(204, "PUT vhosts/$", {"default_queue_type": "quorum", "tags": "b, a"})
    for name, value in (limits := {"max-queues": 2, "max-connections": -1}).items():
        other(204, f"PUT vhost-limits/$/{name}", {"value": value})
    cli(f"backup {tmp_path}/backup", namespace="")
    with running_broker(tmp_path, *FLAGS, *password_flags(tmp_path)) as restored:
        cli(f"restore {tmp_path}/backup", restored, namespace="")
        other = replace(api_of(restored, LOGIN), vhost=other.vhost)
        assert other(200, "GET definitions") == api(200, "GET definitions") | {"users": ANY}
        for status, queue in ((204, "old"), (201, "new"), (400, "third")):
            other(status, f"PUT queues/$/{queue}", {"durable": True})
        other(200, "GET queues/$", None, [{"type": "quorum"}, {"type": "classic"}])
        other(200, "GET vhost-limits/$", None, [{"value": limits}])


def test_an_export_restores_a_login_and_names_what_it_cannot(api, client):
    user, name = api.user("u", "", EVERYTHING), f"u{api.vhost}"
    client.grant(name, read="a*")
    saved, before = api(200, "GET definitions"), client.users()
    with user.connect() as connection:
        api(204, "POST definitions", saved)
        assert (connection.channel().is_open, client.users()) == (True, before)
    api(204, "DELETE users/u$")
    api(204, "POST definitions", saved)
    user.connect().close()
    client.grant(name, view="*")
    saved = api(200, "GET definitions")
    api(204, "DELETE users/u$")
    for _ in range(2):
        assert "cannot restore its view" in api(400, "POST definitions", saved)["reason"]
    assert "no password" in api(400, "POST definitions", {"users": [{"name": f"{name}x"}]})["reason"]


@pytest.mark.parametrize("through", ["API", "CLI"])
def test_an_import_means_what_it_meant_on_rabbitmq(api, cli, tmp_path, through):
    fill(api, "kept", 3)
    api(201, "PUT policies/$/mirror", {"pattern": "nothing", "definition": {"expires": 1}})
    mirror = {"name": "mirror", "pattern": "", "priority": 1, "definition": {"ha-mode": "all"}}
    definitions = {
        "queues": [{"name": name, "arguments": QUORUM} for name in ("amq.gen-1", "kept", "quorum")],
        "policies": [{"name": "cap", "pattern": "", "definition": {"max-length": 1}}, mirror],
    }
    (file := tmp_path / "file").write_text(json.dumps(definitions))
    assert "remove 2 stored" in cli(f"import rabbitmq {file} --dry-run --keep-existing")
    for _ in range(2):
        api(204, "POST definitions/$", definitions) if through == "API" else cli(f"import rabbitmq {file}")
        api(200, "GET queues/$", None, [{"type": "classic", "policy": "mirror"}, {"policy": "cap"}])
        api(200, "GET policies/$/mirror", None, mirror)
        api(200, "GET queues/$/kept", None, {"messages": 3})
    assert "remove 2 stored" in cli("policy delete mirror --dry-run")


def test_a_policy_is_not_imported_in_place_of_one_that_failed(api):
    policies = [
        {"name": str(priority), "pattern": pattern, "priority": priority, "definition": {"max-length": 1}}
        for priority, pattern in enumerate(["", "(", ""])
    ]
    api(400, "POST definitions/$", {"policies": policies})
    api(200, "GET policies/$", None, [{"name": "2"}])


@pytest.mark.parametrize(
    ("line", "removed"),
    [
        ("policy set p ^(amqp|refusing) max-length=2", {"amqp": 3, "refusing": 0}),
        ("policy set p native max_backlog_records=1 lease=1m", {"native": 4}),
        ("queue set native max_backlog_records=3", {"native": 2}),
    ],
)
def test_a_dry_run_changes_nothing_and_counts_what_then_goes(api, cli, client, line, removed):
    fill(api, "amqp", 5)
    fill(api, "refusing", 5, **{"x-overflow": "reject-publish"})
    client.queue(f"{api.vhost}.native", overflow="drop-oldest").publish_many([b"m"] * 5)
    for _ in range(2):
        assert {each["name"]: each["removed"] for each in cli(f"{line} --dry-run --json")["queues"]} == removed
    cli(line)
    api.publish("native", "a queue of the SDK evicts at the next publish")
    for name, count in removed.items():
        api.until(f"queues/$/{name}", {"messages": 5 - count})


def test_dry_runs_of_retention_cluster_limits_and_deleting_a_namespace(api, cli, client):
    client.queue(f"{api.vhost}.q", overflow="drop-oldest").publish_many([b"m"] * 50)
    client.topic(f"{api.vhost}.t").publish_many([b"m"] * 4)
    assert cli("cluster set max_backlog_records=20 --dry-run --json")["removed"] == 30
    wait_until(lambda: cli("topic set t retention=1ms --dry-run --json")["removed"] == 4)
    assert "up to 50 more" in cli("policy set p q expires=1 --dry-run")
    assert "2 queues and topics and remove 54 stored" in cli(f"namespace delete {api.vhost} --dry-run")
    cli(f"namespace delete {api.vhost} --force")
    api(404, "GET vhosts/$")


@pytest.mark.verify
def test_a_new_consumer_timeout_reaches_a_running_consumer(api):
    api(201, "PUT policies/$/p", {"pattern": "", "definition": {"consumer-timeout": 1}})
    fill(api, "q", 0)
    with api.connect() as connection:
        channel, received = connection.channel(), []
        channel.basic_consume("q", lambda *delivery: received.append(delivery))
        api(204, "PUT policies/$/p", {"pattern": "", "definition": {"consumer-timeout": 3_600_000}})
        api.publish("q", "slow job")
        wait_until(lambda: connection.sleep(0.1) or received)
        api(200, "GET consumers/$", None, [{"consumer_timeout": 3_600_000}])
        api(204, "PUT policies/$/p", {"pattern": "", "definition": {"consumer-timeout": 1}})
        with pytest.raises(pika.exceptions.ChannelClosedByBroker, match="timed out"):
            connection.sleep(60)


def test_rights_are_checked_before_a_body_is_parsed_and_its_tables_are_bounded(api):
    reader = api.user("u", "", {"configure": "", "write": "", "read": "^q$"})
    body = '{"arguments": {"a": [LIST]}, "definition": [LIST]}'.replace("LIST", "{}," * 200_000 + "0")
    for line in ("PUT queues/$/q", "PUT exchanges/$/e", "PUT policies/$/p", "POST bindings/$/e/amq.topic/q/q"):
        reader(401, line, "not JSON")
        assert "at most 524,288" in api(400, line, body)["reason"]
    assert "in parts" in api(400, "POST definitions", f"[{'{},' * 1_600_000}0]")["reason"]


@pytest.mark.parametrize(("limit_bytes", "removed"), [(3_050, 0), (3_020, 3), (2_500, 7), (0, 9)])
def test_a_dry_run_measures_the_bodies_for_a_byte_limit(api, cli, limit_bytes, removed):
    fill(api, "q", 0)
    for size in [10] * 5 + [0] + [1_000] * 3:
        api.publish("q", "x" * size)
    assert cli(f"policy set p q max-length-bytes={limit_bytes} --dry-run --json")["removed"] == removed
    cli(f"policy set p q max-length-bytes={limit_bytes}")
    api.until("queues/$/q", {"messages": 9 - removed})


def test_a_host_is_deleted_whole_while_clients_declare_queues(api, client, secured):
    def declare(prefix):
        with secured_host.native(**ADMIN) as inside:
            for number in itertools.count():
                try:
                    inside.queue(f"{prefix}{number}")
                except (InUse, NotFound):
                    if deleted.is_set():
                        return
                assert not deleted.is_set() or not inside.list()

    secured_host, deleted = replace(secured, virtual_host=api.vhost), Event()
    with ThreadPoolExecutor() as threads:
        declaring = threads.map(declare, "abc")
        try:
            wait_until(lambda: len({each["name"][0] for each in api(200, "GET queues/$?disable_stats=true")}) == 3)
            api(204, "DELETE vhosts/$")
        finally:
            deleted.set()
        list(declaring)
    assert not [each for each in client.list() if api.vhost in each.name]


def test_a_topic_does_not_become_an_amqp_stream_through_an_export(api, client):
    names = [f"{api.vhost}.{each}" for each in "tqa"]
    for each in "a", "plain":
        api(201, f"PUT queues/$/{each}", {"durable": True, "arguments": {"x-dead-letter-exchange": "x"}})
    client.change(names[2], lease_ms=61_000)
    client.topic(names[0], partitions=3, retention_ms=5_000_000)
    client.queue(names[1], dead_letter=f"{api.vhost}.dead", max_deliveries=2)
    saved, before = api(200, "GET definitions/$"), [client.describe(each).settings for each in names]
    assert [each["name"] for each in saved["queues"] if "plait_settings" not in each] == ["plain"]
    for each in names:
        client.delete(each)
    api(204, "POST definitions/$", saved)
    assert [client.describe(each).settings for each in names] == before
    maker = api.user("u", "policymaker", dict.fromkeys(EVERYTHING, ""))
    maker(401, "PUT policies/$/p", {"pattern": "t", "definition": {"max-age": "1s"}})


def test_an_export_without_hashes_keeps_passwords_and_reports_new_users(api):
    user = api.user("u", "", EVERYTHING)
    export = {"product_name": "Plait", "users": [{"name": f"u{api.vhost}", "tags": [], "limits": {}}]}
    api(204, "POST definitions", export)
    user.connect().close()
    api(204, "DELETE users/u$")
    assert "no password" in api(400, "POST definitions", export)["reason"]


def test_a_user_whose_import_fails_is_unchanged(api):
    api.user("u", "monitoring")
    api(400, "POST definitions", {"users": [{"name": f"u{api.vhost}", "password_hash": "?"}]})
    api(200, "GET users/u$", None, {"tags": ["monitoring"]})


@pytest.mark.verify
def test_ansible_changes_nothing_on_its_second_run(api, tmp_path):
    program = venv(("ansible==12.3.0", "requests")).with_name("ansible-playbook")
    variables = json.dumps({"api_port": api.port, "api_user": ADMIN["user"], "api_password": ADMIN["password"]})
    command = [program, "-i", "localhost,", Path(__file__).with_name("playbook.yml"), "-e", variables]
    environment = {"PATH": os.defpath, "HOME": tmp_path, "LC_ALL": "C.UTF-8"}
    for changed in (6, 0):
        done = subprocess.run(command, input="", capture_output=True, text=True, env=environment)
        assert re.search(rf"ok=6 +changed={changed} +unreachable=0 +failed=0", done.stdout), done
