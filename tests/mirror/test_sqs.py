"""Moves from ElasticMQ and back. It keeps its queues in memory, so it is not killed."""

import json
import re
import time
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import count
from threading import Thread

import boto3
import pytest
from botocore.exceptions import ClientError

from plait.blocking import connect
from tests.compare import brokers
from tests.mirror.forwarding import forwarding
from tests.mirror.harness import WAIT_S, Operator, running_plait, until, working

pytestmark = pytest.mark.verify

ATTRIBUTES = {
    "text": {"DataType": "String.label", "StringValue": "é"},
    "number": {"DataType": "Number", "StringValue": "1.5"},
    "bytes": {"DataType": "Binary", "BinaryValue": b"\xff"},
}


class Sqs:
    def __init__(self, endpoint):
        self.endpoint = endpoint
        self.client = boto3.Session("x", "x").client("sqs", "us-east-1", endpoint_url=endpoint)

    def create(self, name, **attributes):
        fifo = {"FifoQueue": "true"} if name.endswith(".fifo") else {}
        self.client.create_queue(QueueName=name, Attributes=attributes | fifo)

    def url(self, name):
        return self.client.get_queue_url(QueueName=name)["QueueUrl"]

    def attributes(self, name):
        return self.client.get_queue_attributes(QueueUrl=self.url(name), AttributeNames=["All"])["Attributes"]

    def send(self, name, body, **fields):
        return self.client.send_message(QueueUrl=self.url(name), MessageBody=str(body), **fields)["MessageId"]

    def take(self, name, limit=10):
        url = self.url(name)
        wanted = {"AttributeNames": ["All"], "MessageAttributeNames": ["All"]}
        for each in self.client.receive_message(
            QueueUrl=url, MaxNumberOfMessages=limit, WaitTimeSeconds=1, **wanted
        ).get("Messages", ()):
            yield each
            self.client.delete_message(QueueUrl=url, ReceiptHandle=each["ReceiptHandle"])


@pytest.fixture(scope="module")
def old(peer):
    return Sqs(f"http://127.0.0.1:{brokers.elasticmq(peer, 1).ports['sqs']}")


@pytest.fixture
def new(plait):
    return Sqs(f"http://{plait.address('sqs')}")


@pytest.fixture
def source_arguments(old):
    return [old.endpoint]


def test_running_clients_move_in_and_back_through_kills(operator, old, new, plait, name):
    fifo = f"{name}.fifo"
    received = {name: [], fifo: []}
    confirmed, numbers = [], count()

    def produce(sqs, stop):
        while not stop.wait(0.05):
            with suppress(ClientError):
                sqs.send(name, number := next(numbers))
                sqs.send(fifo, number, MessageGroupId=str(number % 2), MessageDeduplicationId=str(number))
                confirmed.append(number)

    def consume(sqs, queue, stop):
        while not stop.wait(0.05):
            with suppress(ClientError):
                for message in sqs.take(queue):
                    received[queue].append(int(message["Body"]))

    old.create(name)
    old.create(fifo)
    for direction, source, target in (("from", old, new), ("to", new, old)):
        with working(consume, target, name), working(consume, target, fifo):
            with working(produce, source):
                operator.start(direction)
                operator.kill_each(received[name].__len__, plait)
                assert "still written to" in operator.refusal()
            operator.catch_up()
            operator.finish()
            until(lambda: all(set(confirmed) <= set(each) for each in received.values()))
        operator.mirror("verify")
    for group in (0, 1):
        in_group = [number for number in received[fifo] if number % 2 == group]
        assert in_group == sorted(set(in_group))


def test_attributes_ids_and_dead_letters(operator, old, new, name):
    queue, dead = f"{name}.fifo", f"dead-{name}.fifo"
    old.create(dead)
    policy = {"deadLetterTargetArn": old.attributes(dead)["QueueArn"], "maxReceiveCount": 3}
    old.create(queue, VisibilityTimeout="77", RedrivePolicy=json.dumps(policy))
    ids = [
        old.send(each, body, MessageGroupId="g", MessageDeduplicationId=body, MessageAttributes=ATTRIBUTES)
        for each, body in ((queue, "a"), (queue, "b"), (dead, "c"))
    ]
    assert {each["name"]: each["messages"] for each in operator.dry_run().values()} == {queue: 2, dead: 1}
    operator.mirror("from", "--once")
    attributes = new.attributes(queue)
    assert attributes["VisibilityTimeout"] == "77"
    assert json.loads(attributes["RedrivePolicy"]) == policy | {
        "deadLetterTargetArn": new.attributes(dead)["QueueArn"]
    }
    (first,) = new.take(queue, 1)
    assert (first["MessageId"], first["MessageAttributes"]) == (ids[0], ATTRIBUTES)
    assert (first["Attributes"]["MessageGroupId"], first["Attributes"]["MessageDeduplicationId"]) == ("g", "a")
    operator.mirror("to", "--once")  # within the deduplication window of the first sends
    returned = [*old.take(queue), *old.take(dead)]
    assert [(each["Body"], each["MessageAttributes"]) for each in returned] == [
        ("b", ATTRIBUTES),
        ("c", ATTRIBUTES),
    ]


def test_reused_deduplication_id_drops_nothing(operator, old, new, name):
    queue = f"{name}.fifo"
    for sqs in (old, new):
        sqs.create(queue, ContentBasedDeduplication="true")
        sqs.send(queue, "same", MessageGroupId="g")
    operator.mirror("from", "--once")
    assert len(list(new.take(queue))) == 2
    assert "is this Plait cluster" in operator.run("mirror", "from", new.endpoint, "--only", queue, code=1)


def test_large_and_delayed_messages(operator, old, new, name):
    old.create(name, DelaySeconds="900")
    for number in range(10):
        old.send(name, str(number) * 200_000, DelaySeconds=number // 2)
    for direction, target in (("from", new), ("to", old)):
        operator.mirror(direction, "--once")
        assert target.attributes(name)["ApproximateNumberOfMessages"] == "10"


def test_once_waits_for_a_delayed_message_behind_a_backlog(operator, old, new, name):
    old.create(name)
    old.send(name, "later", DelaySeconds=15)
    for number in range(30):
        old.send(name, number)
    operator.mirror("from", "--once")
    assert new.attributes(name)["ApproximateNumberOfMessages"] == "31"


def test_a_running_redrive_from_an_excluded_queue_is_an_objection(operator, old, new, name):
    old.create(f"{name}-dead")
    policy = {"deadLetterTargetArn": old.attributes(f"{name}-dead")["QueueArn"], "maxReceiveCount": 5}
    old.create(f"{name}-not-dead", RedrivePolicy=json.dumps(policy))
    old.create(name)
    operator.mirror("from", "--once")
    for number in range(100):
        new.send(f"{name}-dead", number)
    assert not operator.mirror("to", "--dry-run", "--exclude", "*-dead").count("may still send")
    source, destination = (new.attributes(each)["QueueArn"] for each in (f"{name}-dead", name))
    new.client.start_message_move_task(
        SourceArn=source, DestinationArn=destination, MaxNumberOfMessagesPerSecond=1
    )
    assert "may still send" in operator.mirror("to", "--dry-run", "--exclude", "*-dead")
    operator.mirror("to", "--once", "--exclude", "*-dead", code=1)


def test_a_queue_whose_dead_letter_queue_is_excluded_is_refused(operator, old, name):
    old.create(f"{name}-dead")
    policy = {"deadLetterTargetArn": old.attributes(f"{name}-dead")["QueueArn"], "maxReceiveCount": 1}
    old.create(name, RedrivePolicy=json.dumps(policy))
    assert f"{name}-dead, which is excluded" in operator.mirror("from", "--once", "--exclude", "*-dead", code=1)


def test_a_queue_whose_dead_letter_queue_was_deleted_is_refused(operator, old, name):
    old.create(f"{name}-dead")
    old.create(name, RedrivePolicy=redrive_to(old, f"{name}-dead"))
    old.client.delete_queue(QueueUrl=old.url(f"{name}-dead"))
    assert operator.dry_run(code=1)[name]["source"] == "refused"
    assert f"{name}-dead, which does not exist" in operator.mirror("from", "--once", code=1)


def test_a_queue_whose_dead_letter_queue_was_created_again_is_refused(operator, old, name):
    dead = f"{name}-dead"
    old.create(dead)
    old.create(name, RedrivePolicy=redrive_to(old, dead))

    def is_created_later():
        old.client.delete_queue(QueueUrl=old.url(dead))
        old.create(dead)
        return old.attributes(dead)["CreatedTimestamp"] > old.attributes(name)["CreatedTimestamp"]

    until(is_created_later)
    assert operator.dry_run(code=1)[name]["source"] == "refused"
    assert "is newer than the queue" in operator.mirror("from", "--dry-run", code=1)


def test_a_queue_waits_if_its_dead_letter_queue_is_deleted_during_the_move(operator, old, new, name):
    old.create(f"{name}-dead")
    old.create(name, RedrivePolicy=redrive_to(old, f"{name}-dead"))
    operator.start("from")
    operator.catch_up()
    old.client.delete_queue(QueueUrl=old.url(f"{name}-dead"))
    assert f"{name}-dead, which does not exist" in operator.refusal()
    operator.kill()
    for queue in (name, f"{name}-dead"):  # another test takes all of Plait's queues back
        new.client.delete_queue(QueueUrl=new.url(queue))


def test_a_copy_that_sqs_clients_cannot_read_is_refused(operator, old, plait, name):
    old.create(name)
    with connect(plait.address("native")) as client:
        client.queue(name, single_active_consumer=True)
    assert "SQS clients cannot read it" in operator.dry_run(code=1)[name]["notes"][0]
    assert "turn off single_active_consumer" in operator.dry_run("to", code=1)[name]["notes"][0]


def test_once_objects_to_messages_that_vanish_at_the_source(operator, old, name):
    old.create(name)
    old.send(name, "job")
    (held,) = old.client.receive_message(QueueUrl=old.url(name), VisibilityTimeout=600)["Messages"]
    mirror = operator.start("from", "--once")
    operator.until(lambda: "lag 1" in operator.log())
    old.client.delete_message(QueueUrl=old.url(name), ReceiptHandle=held["ReceiptHandle"])
    assert mirror.wait(WAIT_S) == 1
    assert "1 message left the source without being copied" in operator.log()
    operator.mirror("from", "--once")


def test_a_queue_whose_dead_letters_would_be_kept_for_less_time_is_refused(operator, old, new, name):
    old.create(f"{name}-dead")
    policy = {"deadLetterTargetArn": old.attributes(f"{name}-dead")["QueueArn"], "maxReceiveCount": 5}
    old.create(name, RedrivePolicy=json.dumps(policy))
    new.create(f"{name}-dead", MessageRetentionPeriod="60")
    assert f"can reach {name}-dead" in operator.dry_run(code=1)[name]["notes"][0]


def test_an_address_that_now_leads_to_plait_is_refused(operator, old, new, name):
    old.create(name)
    with forwarding(int(old.endpoint.rpartition(":")[2])) as forwarder:
        operator.arguments[0] = f"http://127.0.0.1:{forwarder.port}"
        operator.start("from")
        operator.catch_up()
        forwarder.switch(int(new.endpoint.rpartition(":")[2]))
        old.send(name, "late")
        operator.refusal()
        assert "is this Plait cluster" in operator.mirror("verify", code=1)
    operator.kill()
    new.client.delete_queue(QueueUrl=new.url(name))


def test_queue_that_was_created_on_plait_returns_by_default(operator, old, new, name):
    new.create(name)
    operator.arguments[1:] = []
    assert name in operator.dry_run("to")


def test_another_region_is_refused_each_time(tmp_path, old, name):
    old.create(name)
    with running_plait(tmp_path / "regional", 1, "--sqs-region", "us-east-1") as plait:
        gateway = f"http://{plait.address('sqs')}?region=eu-west-3"
        operator = Operator(tmp_path, plait, old.endpoint, name, "--gateway", gateway)
        for _ in range(2):
            assert "--sqs-region" in operator.mirror("from", "--once", code=1)


def redrive_to(sqs, dead):
    return json.dumps({"deadLetterTargetArn": sqs.attributes(dead)["QueueArn"], "maxReceiveCount": 1})


def test_dead_letters_can_be_redriven(operator, old, new, name):
    """As in floci-io/floci issue 899, a redrive needs to know where they came from."""
    dead = f"{name}-dead"
    old.create(dead)
    old.create(name, RedrivePolicy=redrive_to(old, dead), VisibilityTimeout="0")
    old.send(name, "job")
    until(lambda: not old.client.receive_message(QueueUrl=old.url(name), VisibilityTimeout=0).get("Messages"))
    until(lambda: old.attributes(dead)["ApproximateNumberOfMessages"] == "1")
    operator.mirror("from", "--once")
    new.client.start_message_move_task(SourceArn=new.attributes(dead)["QueueArn"])
    assert [each["Body"] for each in until(lambda: list(new.take(name)))] == ["job"]


def test_a_copy_that_keeps_less_or_routes_elsewhere_is_refused(operator, old, new, name):
    short, routed, dead = f"{name}-short", f"{name}-routed", f"dead-{name}"
    old.create(short)
    new.create(short, MessageRetentionPeriod="60")
    old.create(dead)
    old.create(routed, RedrivePolicy=redrive_to(old, dead))
    new.create(routed)
    for queue in (short, routed):
        old.send(queue, "job")
    output = operator.mirror("from", "--once", code=1)
    assert "for only 60 s" in output
    assert "and its copy nowhere" in output
    assert [len(list(old.take(queue))) for queue in (short, routed)] == [1, 1]


@pytest.mark.parametrize("is_direct", [True, False])
def test_a_dead_letter_queue_is_not_finished_before_the_queues_that_feed_it(operator, old, name, is_direct):
    old.create(name)
    old.create(f"retry-{name}", RedrivePolicy=redrive_to(old, name))
    old.create(f"jobs-{name}", RedrivePolicy=redrive_to(old, name if is_direct else f"retry-{name}"))
    old.send(f"jobs-{name}", "job")
    assert f"jobs-{name} may still send them here" in operator.mirror("from", "--once", code=1)


@contextmanager
def with_stale_counts(sqs, is_stale):
    """Serve a relay that, as Amazon may for a minute, counts no message while `is_stale()`."""

    class Relay(BaseHTTPRequestHandler):
        def do_POST(self):
            with closing(HTTPConnection(sqs.endpoint.removeprefix("http://"))) as upstream:
                request = self.rfile.read(int(self.headers["Content-Length"]))
                upstream.request("POST", self.path, request, dict(self.headers))
                response = upstream.getresponse()
                body = response.read()
            if is_stale():
                body = re.sub(rb'("ApproximateNumber\w+":")\d+', rb"\g<1>0", body)
            self.send_response(response.status)
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Relay) as server:
        Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


def test_approximate_counts_are_no_proof(operator, old, new, name):
    """As in ruby-shoryuken/shoryuken pull request 1032, where a move ended early only on Amazon's SQS."""
    old.create(name)
    for number in range(30):
        old.send(name, number)
    exact_from_s = time.monotonic() + 45
    with with_stale_counts(old, lambda: time.monotonic() < exact_from_s) as url:
        operator.arguments[0] = url
        assert "its counts lag" in operator.mirror("from", "--once", code=1)
        assert [(each["state"], each["lag"]) for each in operator.status()] == [("stopped", None)]
        old.send(name, "delayed", DelaySeconds=900)
        mirror = operator.start("from")
        operator.catch_up()
        assert "delayed" in operator.refusal()
        assert mirror.poll() is None
    assert new.attributes(name)["ApproximateNumberOfMessages"] == "30"


@pytest.mark.parametrize("direction", ["from", "to"])
def test_another_plaits_gateway_is_refused(operator, tmp_path, name, direction):
    with running_plait(tmp_path / "staging", 1) as staging:
        gateway = f"http://{staging.address('sqs')}"
        assert "is not this Plait cluster" in operator.mirror(direction, "--once", "--gateway", gateway, code=1)


def test_messages_with_one_id_are_not_taken_for_duplicates(operator, old, new, plait, name):
    queue = f"{name}.fifo"
    new.create(queue)
    message_id = new.send(queue, "job", MessageGroupId="g", MessageDeduplicationId="job")
    with connect(plait.address("native")) as client:
        client.queue(queue).publish(b"copy", headers={"sqs.id": message_id.encode()}, group="g")
    operator.mirror("to", "--once")
    assert [each["Body"] for each in old.take(queue)] == ["job", "copy"]
