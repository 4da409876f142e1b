"""Creating, changing and deleting through the HTTP API. Every exchange is checked against its description."""

import subprocess
import sys
from urllib.parse import quote

import confluent_kafka
import pika
import pytest
import redis
from openapi_spec_validator import validate

import plait.blocking
from tests.integration.http.client import WAIT_S, Api
from tests.integration.http.described import DescribedApi
from tests.integration.secured import running

PASSWORD = "correct horse battery"
DENIED = (403, "permission_denied")


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    folder = tmp_path_factory.mktemp("manage")
    (folder / "password").write_text(PASSWORD)
    (folder / "password").chmod(0o600)
    listeners = [part for name in ("http", "redis", "amqp", "kafka") for part in (f"--{name}", "127.0.0.1:0")]
    with running(folder, "--admin-password-file", folder / "password", *listeners) as started:
        yield started


@pytest.fixture(scope="module")
def client(broker):
    with plait.blocking.connect(broker.address(), user="admin", password=PASSWORD) as client:
        yield client


def log_in(broker, user):
    api = Api(broker.address("http"))
    return DescribedApi(api.with_token(api.post("session", user=user, password=PASSWORD)["token"]))


@pytest.fixture(scope="module")
def api(broker):
    return log_in(broker, "admin")


def kafka_consumer(broker, group, **settings):
    login = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN", "sasl.username": "admin"}
    login |= {"sasl.password": PASSWORD, "bootstrap.servers": broker.address("kafka")}
    return confluent_kafka.Consumer(login | {"group.id": group, "enable.auto.commit": False} | settings)


@pytest.mark.verify
def test_description_is_valid_and_has_the_declared_settings(broker):
    description = Api(broker.address("http")).get("openapi.json")
    validate(description)
    settings = description["components"]["schemas"]["CreateQueue"]["properties"]["settings"]["properties"]
    assert settings["lease_ms"].items() >= {"default": 30_000, "minimum": 10, "x-unit": "milliseconds"}.items()
    assert "drop-oldest" in settings["overflow"]["enum"]
    assert all(each["description"] for each in settings.values())


@pytest.mark.parametrize(("kind", "name"), [("queue", "<b>/\u202e.."), ("topic", "a..b")])
def test_create_change_and_delete(api, client, kind, name):
    path = f"{kind}s/{quote(name, safe='')}"
    assert api.post(f"{kind}s", name=name, settings={"lease_ms": 5_000})["settings"]["lease_ms"] == 5_000
    assert api.request("POST", f"{kind}s", {"name": name, "settings": {"lease_ms": 99}}).status == 409
    for settings in ({"lease_ms": 1}, {"lease_ms": 77, "partitions": "2"}, {"exclusive": "1.1.a"}):
        assert api.request("PATCH", path, {"settings": settings}).refusal == (400, "setting_invalid")
    api.patch(path, settings={"max_record_bytes": 100, "partitions": 2})
    found = getattr(client, kind)(name, create=False).describe().settings
    assert (found["lease_ms"], found["max_record_bytes"], found["partitions"]) == (5_000, 100, 2)
    assert api.get(path)["settings"] == found
    api.delete(path)
    assert api.request("DELETE", path).status == 404


def test_exchanges_bindings_and_policies(api, client):
    assert api.post("queues", name="bound", settings={"dead_letter": "absent"})["warnings"]
    api.post("exchanges", name="events", type="topic")
    binding = {"source": "events", "destination": "bound", "to": "queue", "routing_key": "a.*", "arguments": {}}
    api.post("bindings", **binding)
    assert api.get("exchanges/events")["bindings"] == [binding]
    assert api.get("queues/bound/bindings")["bindings"] == [binding | {"namespace": ""}]
    assert api.post("exchanges/events/messages", routing_key="a.b", value="x") == {"routed": 1}
    api.post("bindings/delete", **binding)
    assert api.get("queues/bound/bindings")["bindings"] == []
    api.post("exchanges/events/messages", routing_key="unbound", value="x")
    [listed] = api.get("exchanges?q=events&all_namespaces=true")["items"]
    assert (listed["published"], listed["routed"]) == (2, 1)
    api.delete("exchanges/events")
    assert api.request("DELETE", "exchanges/events").status == 404

    api.post("policies", name="short", pattern="^bound$", definition={"max-length": 7})
    assert [each["name"] for each in api.get("policies")["items"]] == ["short"]
    assert api.get("queues/bound")["setting_sources"]["max_backlog_records"] == "policy short"
    assert api.request("DELETE", "policies/short?operator=true").status == 404
    api.delete("policies/short")
    assert client.queue("bound", create=False).describe().settings["max_backlog_records"] is None


def test_users_permissions_and_quotas(api, broker):
    api.post("users", name="ann", password="first password")
    assert api.request("POST", "users", {"name": "ann", "password": "other"}).refusal == (409, "already_exists")
    api.patch("users/ann", tags=["monitoring"])
    api.patch("users/ann", password=PASSWORD)
    api.put("users/ann/permissions", namespace="shop", read=["*"], configure=["*"], create_namespace=True)
    api.put("users/ann/permissions", namespace="shop", read=["*"], configure=["own*"])
    found = api.get("users/ann")
    assert (found["tags"], found["permissions"][0]["configure"]) == (["monitoring"], ["own*"])
    api.patch("quotas", kind="user", name="ann", limits={"queues": 1, "stored_bytes": 2**62})

    ann = log_in(broker, "ann")
    assert ann.post("queues?namespace=shop", name="own1")["name"] == "own1"
    assert ann.request("POST", "queues?namespace=shop", {"name": "own2"}).refusal == (429, "limit_reached")
    assert ann.get("quotas")["items"][0]["used"]["queues"] == 1
    api.post("queues", name="shop.other")
    for method, path, body in [
        ("POST", "queues", {"name": "own3"}),
        ("PATCH", "queues/shop.other", {"settings": {"paused": True}}),
        ("DELETE", "queues/shop.other", None),
        ("GET", "queues/bound/history", None),
        ("POST", "exchanges", {"name": "own"}),
        ("POST", "bindings", {"source": "amq.topic", "destination": "shop.own1"}),
        ("POST", "policies?namespace=shop", {"name": "p", "pattern": "", "definition": {"expires": 1}}),
        ("GET", "users", None),
        ("PATCH", "users/ann", {"tags": ["administrator"]}),
        ("PATCH", "users/admin", {"password": "stolen password"}),
        ("PUT", "users/ann/permissions", {"read": ["*"]}),
        ("PATCH", "quotas", {"kind": "user", "name": "ann", "limits": {"queues": None}}),
    ]:
        assert ann.request(method, path, body).refusal == DENIED, path
    ann.patch("users/ann", password=PASSWORD)

    api.patch("quotas", kind="user", name="ann", limits={"queues": None, "stored_bytes": None})
    api.put("users/ann/permissions", namespace="shop")
    assert (api.get("quotas")["items"], api.get("users/ann")["permissions"]) == ([], [])
    api.delete("users/ann")
    assert [each["name"] for each in api.get("users")["items"]] == ["admin"]
    assert ann.request("GET", "queues").status == 401
    assert "delete a user" in broker.log
    assert "first password" not in broker.log


def test_pause_resume_and_purge_a_subscription(api, client):
    topic, path = client.topic("clicks"), "topics/clicks/subscriptions/billing"
    api.post("topics/clicks/subscriptions", name="billing")
    api.post("topics/clicks/subscriptions", name="other")
    api.patch(path, settings={"max_deliveries": 3})
    api.post(f"{path}/pause")
    for value in (b"1", b"2", b"3"):
        topic.publish(value)
    assert not topic.shared_subscription("billing").receive(1, wait_s=0.2)
    assert len(topic.shared_subscription("other").receive(3, wait_s=WAIT_S)) == 3
    found = api.get_when(path, lambda found: found["backlog"] == 3)
    assert "Resume the subscription to deliver them." in [each["advice"] for each in found["stuck"]]
    with topic.subscribe("billing", shared=True, prefetch=1) as consumer:
        api.post(f"{path}/resume")
        assert next(iter(consumer)).value == b"1"
        for tail in ("messages", "messages/0/0", "pending", "consumers"):
            api.get(f"{path}/{tail}")
        assert api.post(f"{path}/purge") == {"purged": 3}
    assert api.get(f"{path}/messages")["messages"] == []
    api.delete(path)
    assert [each["subscription"] for each in topic.subscriptions()] == ["other"]


def test_reset_offsets(api, client, broker):
    topic, path = client.topic("ledger"), "groups/readers/reset-offsets"
    for number in range(5):
        topic.publish(b"x", timestamp_ms=1_000 * (number + 1))
    consumer = kafka_consumer(broker, "readers")
    consumer.commit(offsets=[confluent_kafka.TopicPartition("ledger", 0, 3)], asynchronous=False)

    def committed():
        return consumer.committed([confluent_kafka.TopicPartition("ledger", 0)])[0].offset

    cases = [("earliest", None, 0), ("latest", None, 5), ("time", 1_500, 1), ("time", 9_000, 5), ("offset", 2, 2)]
    for to, value, offset in [*cases, ("offset", 99, 5), ("shift", -1, 2), ("shift", -9, 0)]:
        [row] = api.post(path, to=to, value=value, dry_run=True)["offsets"]
        assert row == {"topic": "ledger", "partition": 0, "committed": 3, "offset": offset, "lag": 5 - offset}
    assert api.request("POST", path, {"to": "shift"}).status == 400
    assert api.request("POST", path, {"to": "latest", "partitions": [1]}).status == 404
    assert committed() == 3
    assert api.request("POST", path, {"to": "offsets"}).status == 400
    api.post(path, to="offsets", offsets=[{"topic": "ledger", "partition": 0, "offset": 4}])
    assert committed() == 4
    api.post(path, to="shift", value=-3)
    assert committed() == 1
    assert "reset offsets" in broker.log

    consumer.subscribe(["ledger"])
    assert consumer.poll(WAIT_S).offset() == 1
    api.get_when("groups/readers", lambda found: found["members_detail"])
    assert api.request("POST", path, {"to": "latest"}).refusal == (409, "in_use")
    assert api.request("DELETE", "groups/readers").status == 409
    assert committed() == 1
    consumer.close()
    api.get("groups/readers/history")
    api.delete("groups/readers")
    assert topic.subscriptions() == []


def test_shift_is_refused_in_a_partition_without_a_commit(api, client):
    topic, path = client.topic("partly", partitions=2), "groups/shifted/reset-offsets"
    for partition in (0, 0, 1, 1):
        topic.publish(b"x", partition=partition)
    api.post(path, to="latest", topic="partly", partitions=[0])
    for dry_run in (True, False):
        body = {"to": "shift", "value": -1, "topic": "partly", "dry_run": dry_run}
        assert api.request("POST", path, body).refusal == (400, "bad_request")
    [row] = api.post(path, to="shift", value=-1, topic="partly", partitions=[0])["offsets"]
    assert (row["committed"], row["offset"]) == (2, 1)
    rows = api.post(path, to="latest", topic="partly", dry_run=True)["offsets"]
    assert [row["committed"] for row in rows] == [1, None]
    api.delete("groups/shifted")


def test_reset_is_refused_while_a_native_group_has_members(api, client):
    topic, path = client.topic("native"), "groups/workers/reset-offsets"
    topic.publish(b"x")
    with topic.subscribe("workers", group=True) as reader:
        next(iter(reader))
        assert api.request("POST", path, {"to": "latest", "topic": "native"}).refusal == (409, "in_use")
    assert api.post(path, to="latest", topic="native")["offsets"][0]["offset"] == 1
    api.delete("groups/workers")
    assert topic.subscriptions() == []


def test_close_connections(api, broker):
    def close(protocol):
        [found] = api.get(f"connections?q={protocol}")["items"]
        key = {name: found[name] for name in ("node", "protocol", "id", "connected_ms")}
        assert api.request("POST", "connections/close", key | {"connected_ms": 1}).status == 404
        api.post("connections/close", **key, reason="maintenance")
        api.get_when(f"connections?q={protocol}", lambda page: not page["items"])

    amqp = pika.BlockingConnection(pika.URLParameters(f"amqp://admin:{quote(PASSWORD)}@{broker.address('amqp')}"))
    host, port = broker.address("redis").split(":")
    with redis.Redis(host, int(port), username="admin", password=PASSWORD) as connection:
        connection.ping()
        close("redis")
    close("amqp")
    consumer = kafka_consumer(broker, "closed")
    # librdkafka closes its bootstrap connection by itself. The one that asks for offsets is newer, and stays.
    consumer.committed([confluent_kafka.TopicPartition("closed", 0)], timeout=WAIT_S)
    found = max(api.get("connections?q=kafka")["items"], key=lambda each: each["connected_ms"])
    api.post("connections/close", **{name: found[name] for name in ("node", "protocol", "id", "connected_ms")})
    api.get_when("connections", lambda page: found["address"] not in str(page["items"]))
    consumer.close()
    with pytest.raises(pika.exceptions.ConnectionClosedByBroker, match="maintenance"):
        amqp.sleep(WAIT_S)


def test_the_remaining_operations_match_their_description(api, client):
    client.queue("plain").publish(b"\xff", key="k", headers={"a": "b"}, ttl_s=60)
    client.queue("plain").receive(1, wait_s=WAIT_S)
    api.post("topics", name="stream")
    api.post("topics/stream/subscriptions", name="all")
    for name in ("queues/plain", "topics/stream"):
        api.post(f"{name}/messages", value="x")
        for tail in ("", "/history", "/bindings", "/messages", "/messages/0/0"):
            api.get(name + tail)
    api.get("topics/stream/subscriptions/all/history")
    api.post("queues", name="target")
    api.post("queues/plain/redrive", to="target")
    for tail in ("pending", "consumers", "redrive"):
        api.get(f"queues/plain/{tail}")
    api.delete("queues/plain/redrive")
    for action in ("pause", "resume", "purge"):
        api.post(f"queues/plain/{action}")
    for path in ("overview", "overview/history", "nodes", "queues", "topics", "subscriptions", "groups"):
        api.get(path)
    for path in ("exchanges", "connections", "session", "openapi.json"):
        api.get(path)
    assert api.post("session", user="admin", password=PASSWORD)["token"]


@pytest.mark.verify
def test_history_has_only_what_the_user_may_see(api, client, broker):
    api.post("users", name="bob", password=PASSWORD)
    api.put("users/bob/permissions", create_namespace=True, namespace="bank", view=["seen"])
    for name in ("bank.seen", "bank.hidden", "bank.hidden"):
        client.queue(name).publish(b"x")
    bob = log_in(broker, "bob")
    found = bob.get_when("overview/history", lambda found: found["points"] and found["points"][-1]["backlog"])
    assert found["points"][-1]["backlog"] == 1
    assert bob.get("queues/seen/history?namespace=bank")["points"][-1]["published"] == 1
    api.delete("queues/bank.seen")
    api.post("queues", name="bank.seen")
    assert not any(each["published"] for each in bob.get("queues/bank.seen/history")["points"])
    api.delete("users/bob")


@pytest.mark.verify
def test_cli_pauses_resumes_and_purges_a_subscription(api, client, broker):
    def run(command, *flags):
        arguments = [sys.executable, "-m", "plait", "subscription", command, "shell", "jobs", *flags]
        address = f"plait://admin:{quote(PASSWORD)}@{broker.address()}"
        subprocess.run([*arguments, "--server", address], check=True)
        return api.get("topics/shell/subscriptions/jobs")["detail"]

    client.topic("shell").create_subscription("jobs")
    client.topic("shell").publish(b"x")
    assert run("pause")["settings"] == {"paused": True}
    assert run("resume").items() >= {"settings": {}, "backlog_records": 1}.items()
    assert run("purge", "--yes")["backlog_records"] == 0


def test_what_needs_one_partition_gets_no_more(api, broker):
    host, port = broker.address("redis").split(":")
    with redis.Redis(host, int(port), username="admin", password=PASSWORD) as connection:
        connection.xadd("entries", {"a": 1})
    api.post("queues", name="ordered.fifo")
    for path in "topics/entries", "queues/ordered.fifo":
        assert api.request("PATCH", path, {"settings": {"partitions": 2}}).refusal == (400, "setting_invalid")
        api.delete(path)


@pytest.mark.parametrize("value", [2**60 + 1, b"\xff"])
def test_binding_with_an_argument_that_json_lacks_can_be_removed(api, broker, value):
    address = f"amqp://admin:{quote(PASSWORD)}@{broker.address('amqp')}"
    with pika.BlockingConnection(pika.URLParameters(address)) as connection:
        channel = connection.channel()
        channel.queue_declare("matched", durable=True)
        channel.queue_bind("matched", "amq.headers", "", {"k": value})
    [binding] = api.get("exchanges/amq.headers")["bindings"]
    api.post("bindings/delete", **binding)
    assert api.get("exchanges/amq.headers")["bindings"] == []
    api.delete("queues/matched")


@pytest.mark.parametrize("right", ["view", "read", "write", "configure"])
def test_denied_actions_are_those_that_are_refused(api, client, broker, right):
    name = f"only-{right}"
    api.post("users", name=name, password=PASSWORD)
    api.put(f"users/{name}/permissions", **{right: [f"{name}*"]})
    client.queue(name)
    client.topic(f"{name}-log").create_subscription("mail")
    api.post("exchanges", name=name)
    api.post("bindings", source=name, destination=name)
    user = log_in(broker, name)
    requests = {
        "publish": ("POST", "/messages", {"value": "x"}),
        "browse": ("GET", "/messages", None),
        "pause": ("POST", "/pause", {}),
        "purge": ("POST", "/purge", {}),
        "edit": ("PATCH", "", {"settings": {"max_deliveries": 5}}),
        "delete": ("DELETE", "", None),
    }
    pages = {
        f"queues/{name}": [*requests],
        f"topics/{name}-log/subscriptions/mail": [*requests][1:],
        f"exchanges/{name}": ["publish", "delete"],
    }
    denied = {path: user.get(path)["denied"] for path in (*pages, "denied")}
    assert not any(api.get(path)["denied"] for path in denied)
    assert not any(each["refused"] for each in api.get(f"audit?q={name}")["items"])
    for reason in user.get(f"queues/{name}/bindings")["unbind_denied"]:
        assert (
            user.request("POST", "bindings/delete", {"source": name, "destination": name}).body["error"] == reason
        )
    for path, actions in pages.items():
        for action in actions:
            method, tail, body = requests[action]
            assert user.request(method, path + tail, body).body.get("error") == denied[path].get(action)
    for page in ("nodes", "users", "audit", "archive"):
        assert user.request("GET", page).body["error"] == denied["denied"][page]
    for kind in ("queue", "topic", "exchange"):
        status = user.request("POST", f"{kind}s", {"name": f"{name}-{kind}"}).status
        assert status == (403 if f"create_{kind}" in denied["denied"] else 200)


def test_restore_without_an_archive(api):
    assert api.get("archive")["source"] is None
    assert "--archive" in api.request("POST", "archive/restores", {"name": "a", "new_name": "b"}).body["error"]


def test_the_acked_metric_leaves_out_a_purge(api, client):
    queue = client.queue("metered")
    queue.publish_many([b"x"] * 3)
    queue.receive(1)[0].ack()
    queue.purge()
    scraper = Api(api.address).as_user("admin", PASSWORD)
    page = scraper.get_when("/metrics", lambda page: b'consumed_records_total{queue="metered"} 3' in page)
    assert b'plait_queue_acked_records_total{queue="metered"} 1' in page
