"""Send, receive, delete and visibility changes on standard queues, with boto3."""

import hashlib
import json
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from botocore.exceptions import ClientError

from tests.integration.sqs.messages_helpers import send_trace_header


@pytest.fixture
def url(sqs, name):
    return sqs.create_queue(QueueName=name)["QueueUrl"]


def receive(sqs, url, **options):
    everything = {"MaxNumberOfMessages": 10, "AttributeNames": ["All"], "MessageAttributeNames": ["All"]}
    return sqs.receive_message(QueueUrl=url, **everything | options).get("Messages", [])


def error_code(call, **params):
    with pytest.raises(ClientError) as caught:
        call(**params)
    return caught.value.response["Error"]["Code"].removeprefix("AWS.SimpleQueueService.")


def text(value, data_type="String"):
    return {"DataType": data_type, "StringValue": value}


def test_round_trip_is_lossless(sqs, url):
    body = "caf\xe9 \r\n<&> \U0001f600"
    attributes = {
        "k": text("v"),
        "größe": text("v"),
        "price": text("-1.50e3", "Number.eur"),
        "raw": {"DataType": "Binary", "BinaryValue": b"\0\xff"},
        "readable": {"DataType": "Binary.txt", "BinaryValue": b"text"},
        "plait.delay": text("not an option"),
        "sqs.id": text("not the id"),
    }
    system = {"AWSTraceHeader": text("Root=1")}
    sent = sqs.send_message(
        QueueUrl=url, MessageBody=body, MessageAttributes=attributes, MessageSystemAttributes=system
    )
    (message,) = receive(sqs, url)
    assert (message["MessageId"], message["Body"]) == (sent["MessageId"], body)
    assert message["MD5OfBody"] == sent["MD5OfMessageBody"] == hashlib.md5(body.encode()).hexdigest()
    assert message["MessageAttributes"] == attributes
    assert message["MD5OfMessageAttributes"] == sent["MD5OfMessageAttributes"]
    assert message["Attributes"]["AWSTraceHeader"] == "Root=1"
    assert abs(int(message["Attributes"]["SentTimestamp"]) / 1_000 - time.time()) < 60


def test_http_trace_header_applies_unless_the_message_has_its_own(sqs, url):
    send_trace_header(sqs, "Root=http")
    own = {"MessageSystemAttributes": {"AWSTraceHeader": text("Root=own")}}
    entries = [{"Id": "a", "MessageBody": "a"}, {"Id": "b", "MessageBody": "b", **own}]
    assert "Failed" not in sqs.send_message_batch(QueueUrl=url, Entries=entries)
    assert [each["Attributes"]["AWSTraceHeader"] for each in receive(sqs, url)] == ["Root=http", "Root=own"]


def test_numbers_lose_leading_and_trailing_zeroes(sqs, url):
    numbers = {"007": "7", "-01.50": "-1.5", "5.0": "5", "100": "100", "0.00": "0"}
    attributes = {f"n{each}": text(each, "Number") for each in numbers}
    sqs.send_message(QueueUrl=url, MessageBody="x", MessageAttributes=attributes)
    (message,) = receive(sqs, url)
    assert {name[1:]: each["StringValue"] for name, each in message["MessageAttributes"].items()} == numbers


def test_attributes_come_on_request(sqs, url):
    attributes = {name: text("v") for name in ("k", "a.x", "a.y")}
    sqs.send_message(QueueUrl=url, MessageBody="x", MessageAttributes=attributes)
    (bare,) = receive(sqs, url, VisibilityTimeout=0, AttributeNames=[], MessageAttributeNames=[])
    assert bare.keys() == {"MessageId", "ReceiptHandle", "MD5OfBody", "Body"}
    (some,) = receive(sqs, url, VisibilityTimeout=0, AttributeNames=["SenderId"], MessageAttributeNames=["a.*"])
    assert (some["Attributes"].keys(), some["MessageAttributes"].keys()) == ({"SenderId"}, {"a.x", "a.y"})
    (one,) = receive(sqs, url, MessageAttributeNames=["k"])
    assert one["MD5OfMessageAttributes"] == "0a77b0642718c3d9dd47090567d11e0d"


@pytest.mark.parametrize(
    ("params", "code"),
    [
        ({"MessageBody": ""}, "MissingParameter"),
        ({"MessageBody": "\0"}, "InvalidMessageContents"),
        ({"MessageBody": "\xe9" * (1 << 19) + "x"}, "InvalidParameterValue"),
        ({"DelaySeconds": 901}, "InvalidParameterValue"),
        ({"MessageGroupId": ""}, "InvalidParameterValue"),
        ({"MessageDeduplicationId": "a"}, "InvalidParameterValue"),
        ({"MessageSystemAttributes": {"Other": text("v")}}, "InvalidParameterValue"),
        *(
            ({"MessageAttributes": attributes}, "InvalidParameterValue")
            for attributes in (
                {f"a{number}": text("v") for number in range(11)},
                *({name: text("v")} for name in ("aws.x", "a..b", "a.", "a b", "a" * 257)),
                *({"a": value} for value in (text(""), text("\1"), text("v", "Text"), text("v", "Binary"))),
                *({"a": text(number, "Number")} for number in ("one", ".", "1e127", "1" * 39)),
            )
        ),
    ],
    ids=lambda value: ascii(value)[:60],
)
def test_invalid_message_is_refused(sqs, url, params, code):
    assert error_code(sqs.send_message, **{"QueueUrl": url, "MessageBody": "x"} | params) == code
    assert receive(sqs, url) == []


def test_largest_message(sqs, url):
    body = "x" * (1 << 20)
    sqs.send_message(QueueUrl=url, MessageBody=body)
    assert [message["Body"] for message in receive(sqs, url)] == [body]


def test_visibility_and_late_delete(sqs, url):
    sqs.send_message(QueueUrl=url, MessageBody="x")
    (first,) = receive(sqs, url)
    assert receive(sqs, url) == []
    old = {"QueueUrl": url, "ReceiptHandle": first["ReceiptHandle"]}
    assert error_code(sqs.change_message_visibility, **old, VisibilityTimeout=43_200) == "InvalidParameterValue"
    sqs.change_message_visibility(**old, VisibilityTimeout=1)
    (second,) = receive(sqs, url, WaitTimeSeconds=20)
    assert second["Attributes"] == first["Attributes"] | {"ApproximateReceiveCount": "2"}
    sqs.change_message_visibility(**old, VisibilityTimeout=0)
    assert len(receive(sqs, url, VisibilityTimeout=0)) == 1
    sqs.delete_message(**old)
    sqs.delete_message(**old)
    assert receive(sqs, url) == []


def test_handle_works_only_for_its_queue(sqs, url, name):
    other = sqs.create_queue(QueueName=f"{name}-other")["QueueUrl"]
    for each in (url, other):
        sqs.send_message(QueueUrl=each, MessageBody="x")
    (message,), _ = receive(sqs, url), receive(sqs, other, VisibilityTimeout=0)
    for handle in (message["ReceiptHandle"], message["ReceiptHandle"][4:], "\xe9", ""):
        assert error_code(sqs.delete_message, QueueUrl=other, ReceiptHandle=handle) == "ReceiptHandleIsInvalid"
    assert len(receive(sqs, other)) == 1


def test_batches_fail_by_entry(sqs, url):
    entries = [{"Id": str(number), "MessageBody": body} for number, body in enumerate(("a", "\0", "b", "c"))]
    sent = sqs.send_message_batch(QueueUrl=url, Entries=entries)
    assert [entry["Id"] for entry in sent["Successful"]] == ["0", "2", "3"]
    assert [(entry["Id"], entry["Code"]) for entry in sent["Failed"]] == [("1", "InvalidMessageContents")]
    stale = receive(sqs, url, VisibilityTimeout=0)[0]["ReceiptHandle"]
    handles = {message["Body"]: message["ReceiptHandle"] for message in receive(sqs, url)}
    entries = [{"Id": body, "ReceiptHandle": handle} for body, handle in (handles | {"bad": "bad"}).items()]
    changes = [entry | {"VisibilityTimeout": 9} for entry in [*entries, {"Id": "stale", "ReceiptHandle": stale}]]
    changed = sqs.change_message_visibility_batch(QueueUrl=url, Entries=changes)
    assert [entry["Id"] for entry in changed["Failed"]] == ["bad"]
    deleted = sqs.delete_message_batch(QueueUrl=url, Entries=entries)
    assert [entry["Id"] for entry in deleted["Successful"]] == ["a", "b", "c"]
    assert len(sqs.change_message_visibility_batch(QueueUrl=url, Entries=changes)["Failed"]) == 5


@pytest.mark.parametrize(
    ("ids", "size_bytes", "code"),
    [
        ([], 1, "EmptyBatchRequest"),
        (list("abcdefghijk"), 1, "TooManyEntriesInBatchRequest"),
        (["a", "a"], 1, "BatchEntryIdsNotDistinct"),
        (["a.b"], 1, "InvalidBatchEntryId"),
        (["a", "b"], (1 << 19) + 1, "BatchRequestTooLong"),
    ],
)
def test_invalid_batch_is_refused(sqs, url, ids, size_bytes, code):
    entries = [{"Id": each, "MessageBody": "x" * size_bytes} for each in ids]
    assert error_code(sqs.send_message_batch, QueueUrl=url, Entries=entries) == code


def test_message_delay_overrides_the_queue_and_wakes_a_long_poll(sqs, name):
    url = sqs.create_queue(QueueName=name, Attributes={"DelaySeconds": "900"})["QueueUrl"]
    sqs.send_message(QueueUrl=url, MessageBody="default")
    sqs.send_message(QueueUrl=url, MessageBody="now", DelaySeconds=0)
    assert [message["Body"] for message in receive(sqs, url)] == ["now"]
    with ThreadPoolExecutor(1) as pool:
        poll = pool.submit(receive, sqs, url, WaitTimeSeconds=20)
        sqs.send_message(QueueUrl=url, MessageBody="soon", DelaySeconds=1)
        assert [message["Body"] for message in poll.result(10)] == ["soon"]


def test_long_poll_takes_nothing_after_its_caller_left(broker, sqs, url):
    body = json.dumps({"QueueUrl": url, "WaitTimeSeconds": 20})
    head = f"POST / HTTP/1.1\r\nHost: a\r\nX-Amz-Target: AmazonSQS.ReceiveMessage\r\nContent-Length: {len(body)}"
    with socket.create_connection(broker.sqs_address, timeout=10) as poller:
        poller.sendall(f"{head}\r\n\r\n{body}".encode())
        assert receive(sqs, url) == []
        poller.shutdown(socket.SHUT_WR)
        assert poller.recv(1) == b""
    sqs.send_message(QueueUrl=url, MessageBody="x")
    assert [message["Attributes"]["ApproximateReceiveCount"] for message in receive(sqs, url)] == ["1"]


@pytest.mark.parametrize(
    "params",
    [
        {"MaxNumberOfMessages": 0},
        {"MaxNumberOfMessages": 11},
        {"WaitTimeSeconds": 21},
        {"VisibilityTimeout": -1},
        {"MessageAttributeNames": ["a"] * 501},
    ],
)
def test_invalid_receive_is_refused(sqs, url, params):
    assert error_code(sqs.receive_message, QueueUrl=url, **params) == "InvalidParameterValue"


def test_native_messages_are_received_from_all_partitions(broker, sqs, name):
    with broker.native() as client:
        queue = client.queue(name, partitions=2)
        queue.publish(b"\xff\0", key="k", headers={"ok": "v", "raw": b"\xff", "no good": "v"}, partition=0)
        queue.publish(b"", partition=1)
    url = sqs.get_queue_url(QueueName=name)["QueueUrl"]
    ids = {message["MessageId"] for message in receive(sqs, url, VisibilityTimeout=0)}
    messages = {message["Body"]: message for message in receive(sqs, url, VisibilityTimeout=0)}
    assert messages.keys() == {"/wA=", ""}
    assert sorted(message["MessageId"] for message in messages.values()) == sorted(ids)
    assert messages["/wA="]["MessageAttributes"] == {
        "ok": text("v"),
        "raw": {"DataType": "Binary", "BinaryValue": b"\xff"},
        "plait.key": text("k"),
        "plait.body-encoding": text("base64"),
    }
    entries = [{"Id": each["MessageId"], "ReceiptHandle": each["ReceiptHandle"]} for each in messages.values()]
    sqs.delete_message_batch(QueueUrl=url, Entries=entries)
    assert receive(sqs, url) == []


def test_native_consumer_sees_body_and_attributes(broker, sqs, url, name):
    sqs.send_message(QueueUrl=url, MessageBody="x", MessageAttributes={"k": text("v")})
    with broker.native() as client:
        (message,) = client.queue(name).receive()
        assert (message.value, dict(message.headers)["k"]) == (b"x", b"v")


def test_full_queue_throttles_senders(broker, sqs, name):
    with broker.native() as client:
        client.queue(name, max_backlog_records=1, overflow="refuse")
    url = sqs.get_queue_url(QueueName=name)["QueueUrl"]
    sqs.send_message(QueueUrl=url, MessageBody="x")
    assert error_code(sqs.send_message, QueueUrl=url, MessageBody="y") == "RequestThrottled"
    entries = [{"Id": "a", "MessageBody": "y"}]
    assert error_code(sqs.send_message_batch, QueueUrl=url, Entries=entries) == "RequestThrottled"
    assert [message["Body"] for message in receive(sqs, url)] == ["x"]


@pytest.mark.verify
def test_handles_survive_a_leader_kill(cluster, name):
    with closing(cluster.nodes[0].client(retries=None)) as sqs:
        url = sqs.create_queue(QueueName=name)["QueueUrl"]
        sqs.send_message_batch(QueueUrl=url, Entries=[{"Id": body, "MessageBody": body} for body in "ab"])
        deleted, released = receive(sqs, url, VisibilityTimeout=600)
    leader = cluster.leader(name)
    leader.kill()
    for node in (node for node in cluster.nodes if node is not leader):
        with closing(node.client(retries=None)) as sqs:
            sqs.delete_message(QueueUrl=url, ReceiptHandle=deleted["ReceiptHandle"])
            sqs.change_message_visibility(
                QueueUrl=url, ReceiptHandle=released["ReceiptHandle"], VisibilityTimeout=0
            )
            (again,) = receive(sqs, url, VisibilityTimeout=600)
            assert again["MessageId"] == released["MessageId"]
            first_receive = "ApproximateFirstReceiveTimestamp"
            assert again["Attributes"][first_receive] == released["Attributes"][first_receive]
            released = again


@pytest.mark.verify
def test_without_a_quorum_long_polls_are_empty_and_short_polls_fail(cluster, name):
    survivor, *others = cluster.nodes
    with closing(survivor.client()) as sqs, ThreadPoolExecutor(1) as pool:
        url = sqs.create_queue(QueueName=name)["QueueUrl"]
        sqs.send_message(QueueUrl=url, MessageBody="x")
        for node in others:
            node.kill()
        long_poll = pool.submit(receive, sqs, url, WaitTimeSeconds=5)
        assert error_code(sqs.receive_message, QueueUrl=url) == "ServiceUnavailable"
        assert long_poll.result() == []
