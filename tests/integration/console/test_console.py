"""The console's pages and actions, on one broker without authentication."""

import re
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pika
import pytest
import redis
from playwright.sync_api import expect

import plait.blocking
from tests.integration.console.pages import act, button, cell, link, notice, row, stat, visit
from tests.integration.secured import running

pytestmark = pytest.mark.slow

REFRESHED_MS = 1_900
"""Less than the time until the next periodic refresh."""
POSITIVE_RATE = re.compile(r"^(?!0/s)[\d.]+/s")
MARKUP = '<img src=x onerror="document.title=1"><script>document.title=1</script>'


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    listeners = [part for name in ("http", "redis", "amqp") for part in (f"--{name}", "127.0.0.1:0")]
    with running(tmp_path_factory.mktemp("console"), *listeners) as broker:
        yield broker


@pytest.fixture(scope="module")
def client(broker):
    with plait.blocking.connect(broker.address()) as client:
        yield client


@pytest.fixture
def url(broker):
    return f"http://{broker.address('http')}/"


@pytest.mark.verify
def test_publish_pause_and_purge(page, url, client):
    queue = client.queue("jobs")
    page.goto(f"{url}#/queues/jobs")
    act(page, "Publish", {"Body": "héllo\nyou", "Key": "k", "Headers": "trace=a=b"})
    expect(notice(page, "Published to partition 0 at offset 0")).to_be_visible()
    [message] = queue.peek()
    assert message.value == "héllo\nyou".encode()
    assert (message.key, dict(message.headers)) == (b"k", {"trace": b"a=b"})
    expect(notice(page, "No consumers")).to_be_visible()

    act(page, "Pause")
    expect(button(page, "Resume")).to_be_visible()
    assert queue.describe().settings["paused"]
    act(page, "Resume")
    expect(notice(page, "Deliveries have resumed")).to_be_visible()
    expect(notice(page, "Paused:")).to_have_count(0, timeout=REFRESHED_MS)

    act(page, "Purge", {"name": "job"})
    expect(notice(page, 'Type "jobs" to confirm')).to_be_visible()
    expect(notice(page, "No undo")).to_contain_text("No reachable node has an archive")
    page.keyboard.press("Escape")
    expect(button(page, "Purge")).to_be_focused()
    assert queue.backlog().records == 1
    act(page, "Purge", {"name": "jobs"})
    expect(notice(page, "Purged 1 message.")).to_be_visible()
    expect(stat(page, "Backlog")).to_have_text("0", timeout=REFRESHED_MS)
    assert queue.backlog().records == 0
    expect(page.get_by_role("region", name="Partitions")).to_contain_text("node 1: leader")
    button(notice(page, "Purged"), "Undo purge").click()
    expect(page.get_by_role("dialog")).to_contain_text("the console cannot undo a purge")


@pytest.mark.verify
def test_messages_are_shown_as_text_and_not_consumed(page, url, client):
    queue = client.queue("untrusted")
    queue.publish(MARKUP + "\u202e", key=MARKUP, headers={MARKUP: MARKUP})
    queue.publish(b"\xff\x00PNG")
    page.goto(f"{url}#/queues/untrusted?tab=messages")
    link(page, "0:0").click()
    dialog = page.get_by_role("dialog")
    expect(dialog.get_by_label("Body")).to_have_text(MARKUP + r"\u202e")
    expect(dialog.get_by_text(MARKUP)).to_have_count(4)
    expect(page.locator("main img, main script")).to_have_count(0)
    button(dialog, "Close").click()

    link(page, "0:0").click()
    page.goto(f"{url}#/queues/untrusted?tab=messages&message=0:1")  # replaces the open dialog
    expect(dialog.get_by_label("Body")).to_have_text("000000 ff 00 50 4e 47 ..PNG")
    with page.expect_download() as download:
        button(dialog, "Download").click()
    assert download.value.path().read_bytes() == b"\xff\x00PNG"
    assert [message.deliveries for message in queue.receive(2)] == [1, 1]


def test_other_origins_cannot_read_or_act(tab, url, client):
    class Blank(BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200)
            self.send_header("Content-Type", "text/html")
            self.end_headers()

    queue = client.queue("private")
    queue.publish(b"secret")
    api = f"{url}api/v1/queues/private"
    attempt = "([url, options]) => fetch(url, options).then((response) => response.text(), () => 'blocked')"
    post = {"method": "POST", "body": "{}", "headers": {"Content-Type": "application/json"}}
    with ThreadingHTTPServer(("127.0.0.1", 0), Blank) as other:
        threading.Thread(target=other.serve_forever, args=[0.01], daemon=True).start()
        tab.goto(f"http://127.0.0.1:{other.server_port}/")
        other.shutdown()
    assert tab.evaluate(attempt, [f"{api}/messages", {}]) == "blocked"
    assert tab.evaluate(attempt, [f"{api}/purge", post]) == "blocked"
    tab.evaluate(attempt, [f"{api}/purge", {**post, "mode": "no-cors"}])
    with tab.expect_console_message(lambda message: "frame-ancestors" in message.text):
        tab.set_content(f'<iframe src="{url}"></iframe>')
    tab.set_content(f'<form method="post" action="{api}/purge"><button>Go</button></form>')
    button(tab, "Go").click()
    expect(tab.locator("body")).to_contain_text("forbidden_origin")

    assert tab.goto(f"{api}/messages".replace("127.0.0.1", "rebound.test")).status == 403
    assert "secret" not in tab.content()
    assert queue.backlog().records == 1


@pytest.mark.verify
def test_history_and_redrive(page, url, client):
    client.queue("failed")
    orders = client.queue("orders", dead_letter="failed")
    orders.publish(b"bad order")
    [message] = orders.receive(1)
    page.goto(f"{url}#/queues/orders?tab=leases")
    expect(page.locator("tbody tr")).to_have_count(1)
    message.reject()
    visit(page, "Queues", "failed")
    expect(stat(page, "Backlog")).to_have_text("1")
    act(page, "Redrive")
    expect(notice(page, "Last redrive done")).to_contain_text("Moved 1 message.")
    assert [message.value for message in orders.peek()] == [b"bad order"]

    visit(page, "Queues", "orders")
    link(page, "Messages").click()
    page.get_by_label("Offset").fill("0")
    button(page, "History of offset").click()
    expect(page.get_by_role("list", name="History")).to_contain_text(
        re.compile("Published.*Delivered.*rejected.*to failed")
    )


@pytest.mark.verify
def test_every_page_shows_its_objects(page, url, client, broker):
    topic = client.topic("events")
    with topic.subscribe("billing", shared=True), topic.subscribe("audit", group=True):
        pass
    client.exchange("router", "topic").bind(topic, "eu.#")
    page.goto(url)
    visit(page, "Exchanges", "router")
    expect(row(page, "eu.#")).to_contain_text("events")
    act(page, "Publish", {"Body": "lost", "Routing key": "us.x"})
    expect(notice(page, "No binding matched")).to_be_visible()
    act(page, "Publish", {"Body": "routed", "Routing key": "eu.x"})
    expect(notice(page, "Routed to 1 destination.")).to_be_visible()

    link(page, "events").click()
    expect(row(page, "billing")).to_contain_text("No consumers")
    link(page, "Messages").click()
    expect(row(page, "routed")).to_be_visible()
    visit(page, "Subscriptions", "billing")
    expect(stat(page, "Lag")).to_have_text("1")
    link(page, "Messages").click()
    expect(row(page, "routed")).to_contain_text("Ready")
    with topic.subscribe("audit", group=True):
        visit(page, "Consumer groups", "audit")
        expect(stat(page, "Members")).to_have_text("1")
        expect(page.get_by_role("region", name="Members")).to_contain_text("events: 0")

    with redis.Redis.from_url(f"redis://{broker.address('redis')}", client_name="<b>cache</b>") as other:
        other.ping()
        visit(page, "Connections")
        expect(row(page, "<b>cache</b>")).to_contain_text("Redis")
        expect(cell(row(page, "<b>cache</b>"), "TLS")).to_contain_text("No TLS")
    visit(page, "Nodes")
    expect(stat(page, "Nodes responding")).to_have_text("1 of 1")

    visit(page, "Overview")
    expect(stat(page, "Published")).to_have_text("0/s")
    topic.publish_many([b"x"] * 100)
    expect(stat(page, "Published")).to_have_text(POSITIVE_RATE)
    page.goto(f"{url}#/queues/absent")
    expect(notice(page, "Not found")).to_contain_text("absent")


@pytest.mark.verify
def test_lists_and_messages_are_searched_sorted_and_paged(page, url, client):
    queues = [client.queue(f"many-{number:02}") for number in range(55)]
    queues[7].publish_many([f"body {number}" for number in range(30)])
    page.goto(f"{url}#/queues")
    expect(page.locator("tbody tr")).to_have_count(50)
    page.keyboard.press("/")
    page.keyboard.type("many-")
    expect(page.get_by_text("50 of 55")).to_be_visible()
    button(page, "Next").click()
    expect(page.get_by_text("55 of 55")).to_be_visible()
    button(page, "Backlog").click()
    page.reload()
    expect(page.locator("tbody tr").first).to_contain_text("many-07")
    page.get_by_label("Only stuck").click()
    expect(page.locator("tbody tr")).to_have_count(1)

    link(page, "many-07").click()
    link(page, "Messages").click()
    expect(page.locator("tbody tr")).to_have_count(25)
    button(page, "Next").click()
    expect(page.locator("tbody tr")).to_have_count(5)


@pytest.mark.verify
def test_actions_stay_in_the_chosen_namespace(page, url, client, broker):
    client.create_namespace("shop")
    outside = client.queue("mail")
    with plait.blocking.connect(broker.address(), namespace="shop") as shop:
        inside = shop.queue("mail")
        page.goto(f"{url}#/queues")
        page.get_by_label("Namespace").select_option("shop")
        expect(page.locator("tbody tr")).to_have_count(1)
        link(page, "mail").click()
        act(page, "Publish", {"Body": "x"})
        expect(notice(page, "Published")).to_be_visible()
        assert (inside.backlog().records, outside.backlog().records) == (1, 0)
        shop.queue("..").publish(b"x")
        visit(page, "Queues", "..")
        expect(stat(page, "Backlog")).to_have_text("1")

        exchange = shop.exchange("<b>sales", "fanout")
        exchange.bind(inside)
        page.goto(f"{url}#/exchanges")
        published = cell(row(page, "<b>sales"), "Published")
        expect(published).to_have_text("0/s")
        exchange.publish(b"x")
        expect(published).to_have_text(POSITIVE_RATE)
        expect(cell(row(page, "<b>sales"), "Routed")).to_have_text(POSITIVE_RATE)
        link(page, "<b>sales").click()
        expect(link(page, "mail")).to_be_visible()


@pytest.mark.verify
def test_in_flight_message_leads_to_its_connection(page, url, client, broker):
    queue = client.queue("held")
    queue.publish(b"x" * 300, key="k" * 300)
    host, port = broker.address("amqp").split(":")
    parameters = pika.ConnectionParameters(host, int(port), client_properties={"connection_name": "mailer"})
    with pika.BlockingConnection(parameters) as connection:
        channel = connection.channel()
        channel.basic_qos(prefetch_count=7)
        next(channel.consume("held"))
        address = f"127.0.0.1:{connection._impl._transport._sock.getsockname()[1]}"
        assert [each.deadline_ms for each in queue.pending()] == [None]
        assert [each.until_ms for each in queue.peek()] == [None]
        assert [event.until_ms for event in queue.trace(0, 0).events] == [None]

        page.goto(f"{url}#/queues/held?tab=leases")
        expect(row(page, f"mailer at {address}")).to_contain_text(re.compile("AMQP.*acknowledged"))
        link(page, "0").click()
        expect(row(page, "Leased")).to_be_visible()
        assert page.locator(".scroll").evaluate("(table) => table.scrollWidth <= table.clientWidth")
        link(page, "0:0").click()
        expect(page.get_by_role("list", name="History")).to_contain_text("held until acknowledged")
        link(page.get_by_role("dialog"), address).first.click()
        expect(page.get_by_role("heading", name="Connections")).to_be_visible()
        expect(page.locator("tbody tr")).to_have_count(1)
        link(row(page, "mailer"), "held").click()
        expect(row(page, address).locator("[data-title=Prefetch]")).to_have_text("7")


@pytest.mark.verify
def test_redrive_result_is_summed_over_partitions(page, url, client):
    queue = client.queue("plain", partitions=3)
    for number in range(12):
        queue.publish(b"x", key=str(number))
    page.goto(f"{url}#/queues/plain")
    act(page, "Redrive")
    expect(notice(page, "Last redrive done")).to_contain_text("Moved 0 messages. 12 stayed (no dead letter).")


@pytest.mark.verify
def test_audit_log_shows_a_change_and_an_open_port_says_so(page, url, client):
    def exposed(route):
        route.fulfill(json=route.fetch().json() | {"read_only": True, "exposure": "anyone may read"})

    client.put_user(MARKUP, tags=[])
    page.route("**/api/v1/session", exposed)
    page.goto(url)
    link(page, "Audit log").click()
    expect(page.get_by_role("row").filter(has_text="create or update a user")).to_contain_text(MARKUP)
    expect(page.get_by_text("anyone may read")).to_be_visible()
    entry = {"time_ms": 1_000_000_000_000, "user": "earlier", "action": "purge"}
    page.route("**/api/v1/audit*", lambda route: route.fulfill(json=route.fetch().json() | {"items": [entry]}))
    expect(row(page, "earlier")).to_contain_text("2001-09-0")
    link(page, "Users").click()
    expect(link(page, MARKUP)).to_be_visible()
    expect(page.locator("button.action")).to_be_hidden()
    page.unroute_all(behavior="ignoreErrors")
