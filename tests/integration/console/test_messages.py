"""Messages that real clients published, as the API, the command line and the console show them."""

import json
from datetime import UTC, datetime
from decimal import Decimal

import boto3
import pika
import pytest
import redis
from confluent_kafka import Producer
from playwright.sync_api import expect

import plait.blocking
from tests.integration.cli.command_line import CommandLine
from tests.integration.console.pages import button, link, row
from tests.integration.http.client import Api
from tests.integration.secured import running

pytestmark = pytest.mark.slow

BODY = '{"id":12345678901234567890,"total":1.10,"items":[]}'
TRACEBACK = "Traceback (most recent call last):\n  File \"jobs.py\", line 7, in run\nKeyError: 'sku'"
NOON = datetime(2026, 1, 31, 12, tzinfo=UTC)
NOON_MS = round(NOON.timestamp() * 1_000)


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    listeners = [
        part for name in ("http", "redis", "amqp", "sqs", "kafka") for part in (f"--{name}", "127.0.0.1:0")
    ]
    with running(tmp_path_factory.mktemp("messages"), *listeners) as broker:
        yield broker


@pytest.fixture(scope="module")
def client(broker):
    with plait.blocking.connect(broker.address()) as client:
        yield client


@pytest.fixture
def api(broker):
    return Api(broker.address("http"))


@pytest.fixture
def cli(broker):
    return CommandLine(broker.address())


@pytest.fixture
def url(broker):
    return f"http://{broker.address('http')}/"


@pytest.fixture(scope="module")
def dead_letter(broker, client):
    """The queue `dead` has a message from pika that a worker rejected."""
    dead = client.queue("dead")
    orders = client.queue("orders", dead_letter="dead")
    host, port = broker.address("amqp").split(":")
    headers = {"price": Decimal("1.10"), "at": NOON, "rush": True, "tags": {"sizes": [1, b"\xff"]}}
    properties = pika.BasicProperties(
        "application/json", headers=headers, message_id="m-1", timestamp=NOON_MS // 1_000
    )
    with pika.BlockingConnection(pika.ConnectionParameters(host, int(port))) as connection:
        connection.channel().basic_publish("", "orders", BODY, properties)
    with orders.consume() as consumer:
        next(consumer).reject(error=TRACEBACK)
    with dead.consume() as consumer:
        next(consumer).nack()


@pytest.fixture(scope="module")
def events(broker, client):
    """The topic `events` has the messages 0 to 59, a second apart, in compressed batches on three partitions."""
    client.topic("events", partitions=3).create_subscription("mail")
    producer = Producer({"bootstrap.servers": broker.address("kafka"), "compression.type": "zstd"})
    for number in range(60):
        headers = {"shop": "eu" if number % 20 else "us"}
        place = {"partition": number % 3, "timestamp": NOON_MS + number * 1_000}
        producer.produce("events", f"event {number}.", f"k{number % 30}", headers=headers, **place)
    assert producer.flush(60) == 0


def texts(fields):
    return {each["name"]: (each["value"]["data"], each.get("type")) for each in fields}


def numbers(page):
    return [int(each["value"]["data"][6:-1]) for each in page["messages"]]


def test_amqp_dead_letter_is_decoded(dead_letter, api, cli):
    [message] = api.get("queues/dead/messages?header=amqp.message_id%3Dm-1&max_bytes=50")["messages"]
    assert texts(message["fields"]) == {
        "price": ("1.10", "decimal"),
        "at": (str(NOON_MS // 1_000), "timestamp"),
        "rush": ("true", "boolean"),
        "tags": (r'{"sizes":[1,"\\xff"]}', "table"),
    }
    assert texts(message["properties"])["amqp.content_type"] == ("application/json", None)
    assert "amqp.properties" in texts(message["headers"])
    assert message["error"] == TRACEBACK

    shown = cli.run("queue", "trace", "dead", "0")
    assert "  at (timestamp): 2026-01-31T12:00:00.000Z\n" in shown
    assert "  amqp.timestamp: 2026-01-31T12:00:00.000Z\n" in shown
    assert "".join(f"    {line}\n" for line in TRACEBACK.splitlines()) in shown
    assert '    "id": 12345678901234567890,\n    "total": 1.10,\n' in shown


def test_sqs_attributes_and_redis_fields_are_decoded(broker, api, cli):
    sqs = boto3.client("sqs", "us-east-1", None, False, None, f"http://{broker.address('sqs')}", "key", "secret")
    attributes = {"plait.n": {"DataType": "Number.int", "StringValue": "7"}}
    queue_url = sqs.create_queue(QueueName="aws")["QueueUrl"]
    sent = sqs.send_message(QueueUrl=queue_url, MessageBody="hi", MessageAttributes=attributes)
    [message] = api.get("queues/aws/messages?header=plait.n%3D7")["messages"]
    assert texts(message["fields"]) == {"plait.n": ("7", "Number.int")}
    assert texts(message["properties"])["sqs.id"] == (sent["MessageId"], None)

    with redis.Redis.from_url(f"redis://{broker.address('redis')}") as streams:
        streams.xadd("readings", {"sensor": "a", "value": 20})
        streams.xadd("readings", {b"\xff": "packed", "sensor": "b"})
    _, plain, packed = cli.run("topic", "peek", "readings").splitlines()
    assert plain.endswith("sensor=a value=20")
    assert packed.endswith(r"\xff=packed sensor=b")
    [message] = api.get("topics/readings/messages?header=sensor%3Db")["messages"]
    assert (message["offset"], message["packed"]) == (1, True)


@pytest.mark.parametrize("path", ["topics/events/messages", "topics/events/subscriptions/mail/messages"])
def test_api_orders_seeks_and_searches(events, api, path):
    newest = api.get(f"{path}?order=newest&limit=4")
    assert numbers(newest) == [59, 58, 57, 56]
    assert numbers(api.get(f"{path}?order=newest&limit=2&after={newest['after']}")) == [55, 54]
    assert numbers(api.get(f"{path}?order=oldest&limit=2&since_ms={NOON_MS + 10_000}")) == [10, 11]
    assert numbers(api.get(f"{path}?order=newest&limit=2&until_ms={NOON_MS + 10_000}")) == [9, 8]
    assert numbers(api.get(f"{path}?order=newest&key=k7")) == [37, 7]
    assert numbers(api.get(f"{path}?order=oldest&header=shop%3Dus")) == [0, 20, 40]
    found = api.get(f"{path}?text=t+42")
    assert (numbers(found), found["scanned"], found["remaining"], found["after"]) == ([42], 60, 0, None)
    assert numbers(api.get(f"{path}?order=tail&after={newest['tail']}")) == []


def test_missing_subscription_of_an_empty_topic_is_not_found(client, api):
    client.topic("empty")
    assert api.request("GET", "topics/empty/subscriptions/nobody/messages").refusal == (404, "not_found")


def test_command_line_continues_a_search_and_follows(events, cli):
    search = ("subscription", "peek", "events", "mail", "--order", "newest", "--key", "k7", "--max", "1")
    *_, first, scanned, more = cli.run(*search).splitlines()
    assert first.endswith("event 37.")
    assert scanned.startswith("scanned ")
    assert cli.json(*search, "--after", more.split()[-1])["messages"][0]["value"] == "event 7."
    followed = cli.run("topic", "peek", "events", "--follow", "--offset", "-1", "--max", "3", "--json")
    assert [json.loads(line)["value"] for line in followed.splitlines()] == ["event 57.", "event 58.", "event 59."]
    assert "omit --text" in cli.run("queue", "peek", "dead", "--next", "--text", "x", code=2)


@pytest.mark.verify
def test_console_shows_a_dead_letter(dead_letter, page, url):
    page.goto(f"{url}#/queues/dead?tab=messages")
    expect(page.locator("[data-title=Error]")).to_have_text("KeyError: 'sku'")
    link(page, "0:0").click()
    dialog = page.get_by_role("dialog")
    assert dialog.get_by_label("Error").inner_text() == TRACEBACK
    formatted = '{\n  "id": 12345678901234567890,\n  "total": 1.10,\n  "items": []\n}'
    assert dialog.get_by_label("Body").inner_text() == formatted
    expect(dialog.locator("dt:text-is('price') + dd")).to_have_text("1.10 decimal")
    expect(dialog.locator("dt:text-is('amqp.timestamp') + dd")).to_contain_text(":00.000")


@pytest.mark.verify
def test_console_searches_and_seeks(events, page, url):
    page.goto(f"{url}#/topics/events?tab=messages")
    first = page.locator("tbody tr").first
    expect(first).to_contain_text("event 59.")
    button(page, "Next").click()
    expect(first).to_contain_text("event 34.")
    button(page, "Previous").click()
    expect(first).to_contain_text("event 59.")
    local = page.evaluate("(ms) => new Date(ms).toLocaleString('sv')", NOON_MS + 30_000)
    page.get_by_label("From").fill(local.replace(" ", "T"))
    button(page, "Search").click()
    expect(first).to_contain_text("event 30.")
    page.get_by_label("From").fill("")
    page.get_by_label("Before").fill(local.replace(" ", "T"))
    button(page, "Search").click()
    expect(first).to_contain_text("event 29.")
    page.get_by_label("Header").fill("shop=us")
    page.keyboard.press("Enter")
    expect(page.locator("tbody tr")).to_have_count(2)
    expect(page.get_by_text("Scanned 60 messages; none left.")).to_be_visible()


@pytest.mark.verify
def test_console_follows_a_queue_whose_name_changes_direction(client, page, url):
    queue = client.queue("live\u202egnp\u200f")
    client.queue("live\tlog")
    queue.publish("before")
    page.goto(f"{url}#/queues?q=live")
    expect(link(page, r"live\tlog")).to_be_visible()
    link(page, r"live\u202egnp\u200f").click()
    expect(page).to_have_title(r"live\u202egnp\u200f · Plait")
    link(page, "Messages").click()
    button(page, "Live tail").click()
    expect(page.get_by_text("Waiting for new messages.")).to_be_visible()
    queue.publish("after")
    expect(row(page, "after")).to_be_visible()
    expect(page.locator("[data-title=Body]")).to_have_text(["after", "before"])
    assert "\u202e" not in page.locator("body").inner_text()
    queue.publish_many([f"burst {number}" for number in range(1_000)])
    expect(page.locator("[data-title=Body]").first).to_have_text("burst 999")
