"""Creating, changing and deleting in the console."""

import pytest
import redis
from playwright.sync_api import expect

import plait.blocking
from tests.integration.console.pages import button, fill, link, notice, row, stat, submit, visit
from tests.integration.http.client import Api
from tests.integration.secured import running

pytestmark = pytest.mark.verify
PASSWORD = "correct horse battery"
HOSTILE = "<b>a/../b\u202e"


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    folder = tmp_path_factory.mktemp("manage")
    (folder / "password").write_text(PASSWORD)
    (folder / "password").chmod(0o600)
    with running(folder, "--admin-password-file", folder / "password", "--redis", "127.0.0.1:0") as started:
        yield started


@pytest.fixture(scope="module")
def client(broker):
    with plait.blocking.connect(broker.address(), user="admin", password=PASSWORD) as client:
        yield client


@pytest.fixture
def api(broker):
    return Api(broker.address("http")).as_user("admin", PASSWORD)


def log_in(page, broker, path, user="admin"):
    page.goto(f"http://{broker.address('http')}/#/{path}")
    page.get_by_label("User").fill(user)
    page.get_by_label("Password").fill(PASSWORD)
    button(page, "Log in").click()


def test_queue_with_a_hostile_name_is_created_changed_bound_and_deleted(page, broker, api):
    log_in(page, broker, "queues")
    button(page, "Create queue").click()
    dialog = fill(page, {"name": HOSTILE, "settings.lease_ms": "soon"})
    button(dialog, "Create").click()
    expect(notice(page, "lease_ms is 'soon': expected a duration such as")).to_be_visible()
    fill(page, {"settings.lease_ms": "1.5m", "settings.max_backlog_bytes": "2MiB", "settings.overflow": "block"})
    button(dialog, "Create").click()
    notice(page, "is ready").get_by_role("link").click()
    submit(page, "Edit", {"settings.lease_ms": "", "settings.partitions": "2", "settings.paused": True})
    expect(button(page, "Resume")).to_be_visible()
    [path] = page.url.split("#/")[1:]
    expected = {"lease_ms": 30_000, "max_backlog_bytes": 2 << 20, "overflow": "block", "partitions": 2}
    assert api.get(path)["settings"].items() >= expected.items()

    link(page, "Bindings").click()
    submit(page, "Add binding", {"source": "amq.headers", "arguments": '{"kind": "<i>"}'})
    expect(row(page, "amq.headers")).to_contain_text('{"kind":"<i>"}')
    submit(page, "Unbind")
    expect(row(page, "amq.headers")).to_have_count(0)
    api.post(f"{path}/messages", value="x")
    expect(stat(page, "Backlog")).to_have_text("1")
    button(page, "Delete").click()
    expect(dialog).to_contain_text("with 1 message and its bindings")
    button(fill(page, {"name": HOSTILE}), "Delete").click()
    page.get_by_role("heading", name="Queues", level=1).wait_for()
    assert api.request("GET", path).status == 404


def test_topic_and_subscription(page, broker, client):
    log_in(page, broker, "topics")
    submit(page, "Create topic", {"name": "sales", "settings.retention_ms": "none"})
    link(row(page, "sales"), "sales").click()
    submit(page, "Create subscription", {"name": "billing", "settings.start": "0"})
    topic = client.topic("sales", create=False)
    assert topic.describe().settings["retention_ms"] is None
    topic.publish(b"x")
    link(row(page, "billing"), "billing").click()
    stat(page, "Kind").wait_for()
    submit(page, "Pause")
    expect(notice(page, "Paused:")).to_be_visible()
    submit(page, "Edit", {"settings.max_deliveries": "4"})
    assert topic.subscriptions()[0]["settings"] == {"start": 0, "max_deliveries": 4, "paused": True}
    submit(page, "Purge", {"name": "billing"})
    expect(notice(page, "Purged 1 message.")).to_be_visible()
    submit(page, "Delete", {"name": "billing"})
    assert topic.subscriptions() == []


def test_offsets_are_previewed_and_then_reset(page, broker, client, api):
    topic = client.topic("ledger")
    for _ in range(5):
        topic.publish(b"x")
    api.post("groups/audit/reset-offsets", topic="ledger", to="latest")
    log_in(page, broker, "groups/audit")
    button(page, "Reset offsets").click()
    dialog = fill(page, {"to": "time", "value": "2001-01-01T00:00"})
    button(dialog, "Preview").click()
    expect(dialog).to_contain_text("skip 0 messages and read 5 again")
    button(fill(page, {"to": "shift", "value": "-2"}), "Preview").click()
    expect(dialog).to_contain_text("read 2 again")
    assert topic.subscriptions()[0]["lag_records"] == 0
    button(dialog, "Reset").click()
    expect(stat(page, "Lag")).to_have_text("2")


def test_reset_preview_covers_partitions_without_a_commit(page, broker, client, api):
    client.topic("partly", partitions=2).publish(b"x", partition=1)
    api.post("groups/partly/reset-offsets", topic="partly", to="latest", partitions=[0])
    log_in(page, broker, "groups/partly")
    button(page, "Reset offsets").click()
    dialog = fill(page, {"to": "earliest"})
    button(dialog, "Preview").click()
    expect(dialog).to_contain_text("also read 1 message in 1 partition without a commit")
    button(fill(page, {"to": "shift", "value": "-2"}), "Preview").click()
    expect(dialog).to_contain_text("no committed offset to shift")


def test_exchange_policy_and_connection(page, broker, api):
    log_in(page, broker, "exchanges")
    submit(page, "Create exchange", {"name": "..", "type": "fanout", "durable": False})
    link(row(page, ".."), "..").click()
    expect(stat(page, "Durable")).to_have_text("No")
    submit(page, "Delete", {"name": ".."})
    assert api.request("GET", "exchanges/=..").status == 404

    visit(page, "Policies")
    definition = {"definition.message-ttl": "1h", "definition.max-length": str(2**62 + 1)}
    submit(page, "Create policy", {"name": "..", "pattern": "^tmp/", "operator": True} | definition)
    submit(page, "Edit", {"priority": "3", "definition.message-ttl": ""})
    [policy] = api.get("policies")["items"]
    assert (policy["priority"], policy["definition"]) == (3, {"max-length": str(2**62 + 1)})
    submit(page, "Delete")
    assert api.get("policies")["items"] == []

    host, port = broker.address("redis").split(":")
    with redis.Redis(host, int(port), username="admin", password=PASSWORD) as connection:
        connection.ping()
        visit(page, "Connections")
        submit(page, "Close", scope=row(page, "Redis"))
        expect(row(page, "Redis")).to_have_count(0)


def test_new_user_may_do_only_what_was_granted(page, broker, api):
    api.post("queues", name="fixed")
    log_in(page, broker, "users")
    submit(page, "Create user", {"name": "ann", "password": PASSWORD})
    link(row(page, "ann"), "ann").click()
    submit(page, "Set permissions", {"namespace": "shop", "configure": "own*\nmine", "create_namespace": True})
    submit(page, "Set permissions", {"read": "fixed"})
    row(page, "(default)").wait_for()
    submit(page, "Edit", {"write": "own*"}, row(page, "shop"))
    [grant] = [each for each in api.get("users/ann")["permissions"] if each["namespace"]]
    assert (grant["configure"], grant["write"]) == (["own*", "mine"], ["own*"])
    visit(page, "Quotas")
    submit(page, "Set quotas", {"name": "ann", "limits.queues": "0"})
    button(page, "Log out").click()

    log_in(page, broker, "quotas", "ann")
    expect(row(page, "ann")).to_contain_text("0 of 0")
    expect(button(page, "Edit")).to_be_disabled()
    expect(link(page, "Users")).to_have_count(0)
    visit(page, "Queues", "fixed")
    expect(button(page, "Delete")).to_be_disabled()
    page.get_by_label("Namespace").select_option("shop")
    button(page, "Create queue").click()
    button(fill(page, {"name": "own1"}), "Create").click()
    expect(notice(page, "quota")).to_be_visible()


def test_a_button_stays_with_its_row_when_a_refresh_inserts_another(page, broker, api):
    api.post("users", name="bob", password=PASSWORD)
    api.put("users/bob/permissions", namespace="shop", read=["*"], create_namespace=True)
    log_in(page, broker, "users/bob")
    button(row(page, "shop"), "Edit").focus()
    api.put("users/bob/permissions", namespace="", read=["*"])
    row(page, "(default)").wait_for()
    page.keyboard.press("Enter")
    expect(page.get_by_role("dialog")).to_contain_text("Permissions in shop")


def test_chart_opens_with_history(page, broker, client, api):
    client.queue("busy").publish(b"x")
    # A point has no figures if it was taken before the new queue had a leader.
    history = api.get_when("queues/busy/history", lambda found: any(each["published"] for each in found["points"]))
    sample = api.get_when("queues/busy", lambda found: found["time_ms"] > history["points"][-1]["time_ms"])
    page.route("**/api/v1/queues/busy", lambda route: route.fulfill(json=sample))  # one sample alone has no rate
    log_in(page, broker, "queues/busy")
    expect(page.locator(".legend").first).to_contain_text("/s")


def test_editing_one_field_keeps_the_others(broker, client, page):
    definition = {"dead-letter-exchange": "", "dead-letter-routing-key": "dead"}
    client.set_policy("exact", "^exact$", definition)
    log_in(page, broker, "policies?q=exact")
    button(page, "Edit").click()
    fill(page, {"priority": "3"}).get_by_role("button", name="Save").click()
    expect(notice(page, "Saved")).to_be_visible()
    assert [(each["priority"], each["definition"]) for each in client.policies() if each["name"] == "exact"] == [
        (3, definition)
    ]
    client.delete_policy("exact")

    client.create_user("edited", PASSWORD)
    client.grant("edited", read=["old", "kept"], write=" spaced ")
    page.goto(f"http://{broker.address('http')}/#/users/edited")
    row(page, "kept").get_by_role("button", name="Edit").click()
    dialog = fill(page, {"write": " spaced \nnew"})
    client.revoke("edited", read="old")
    dialog.get_by_role("button", name="Save").click()
    expect(dialog).to_be_hidden()
    (rights,) = Api(broker.address("http")).as_user("admin", PASSWORD).get("users/edited")["permissions"]
    assert (rights["read"], rights["write"]) == (["kept"], [" spaced ", "new"])


def test_a_change_that_removes_messages_is_previewed_first(page, broker, client):
    client.queue("<full>", overflow="drop-oldest").publish_many([b"m"] * 9)
    log_in(page, broker, "policies")
    for action, fields in (
        ("Create policy", {"name": "cap", "pattern": "full", "definition.max_backlog_records": "2"}),
        ("Edit", {"settings.max_backlog_records": "2"}),
    ):
        button(page, action).click()
        dialog = fill(page, fields)
        dialog.locator("button.primary").click()
        expect(dialog).to_contain_text("remove 7 stored messages")
        expect(dialog.get_by_role("table")).to_contain_text("<full>")
        assert client.describe("<full>").settings["max_backlog_records"] is None
        if action != "Edit":
            button(dialog, "Cancel").click()
            page.goto(f"http://{broker.address('http')}/#/queues/%3Cfull%3E")
    dialog.locator("button.primary").click()
    dialog.wait_for(state="detached")
    assert client.describe("<full>").settings["max_backlog_records"] == 2
