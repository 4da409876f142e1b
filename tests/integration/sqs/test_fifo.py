"""FIFO queues through boto3."""

from concurrent.futures import ThreadPoolExecutor
from hashlib import md5, sha256

import pytest
from botocore.exceptions import ClientError

WAIT_S = 20


class Queue:
    def __init__(self, client, name, **attributes):
        self.client = client
        attributes = {"FifoQueue": "true", "ContentBasedDeduplication": "true", **attributes}
        self.url = client.create_queue(QueueName=f"{name}.fifo", Attributes=attributes)["QueueUrl"]

    def send(self, body, group="a", **options):
        return self.client.send_message(QueueUrl=self.url, MessageBody=body, MessageGroupId=group, **options)

    def send_batch(self, *bodies):
        """The first character of a body is its group."""
        entries = [{"Id": str(n), "MessageBody": body, "MessageGroupId": body[0]} for n, body in enumerate(bodies)]
        return self.client.send_message_batch(QueueUrl=self.url, Entries=entries)["Successful"]

    def receive(self, count=10, **options):
        return self.client.receive_message(
            QueueUrl=self.url, MaxNumberOfMessages=count, MessageSystemAttributeNames=["All"], **options
        ).get("Messages", [])

    def delete(self, *messages):
        for message in messages:
            self.client.delete_message(QueueUrl=self.url, ReceiptHandle=message["ReceiptHandle"])

    def hide(self, message, timeout_s):
        self.client.change_message_visibility(
            QueueUrl=self.url, ReceiptHandle=message["ReceiptHandle"], VisibilityTimeout=timeout_s
        )


@pytest.fixture
def queue(sqs, name):
    return Queue(sqs, name)


def bodies(messages):
    return [message["Body"] for message in messages]


def identity(sent):
    return sent["MessageId"], sent["SequenceNumber"]


def test_receive_takes_a_whole_group_and_locks_it(queue):
    queue.send_batch("a1", "b1", "a2", "b2", "a3", "a4")
    first, second, third = messages = queue.receive(3)
    assert bodies(messages) == ["a1", "a2", "a3"]
    assert bodies(queue.receive()) == ["b1", "b2"]
    queue.delete(second)
    queue.delete(third)
    assert queue.receive() == []
    queue.hide(first, 0)
    assert bodies(queue.receive()) == ["a1", "a4"]


def test_response_lists_each_group_together(queue):
    queue.send_batch("a1", "b1", "a2", "b2")
    assert bodies(queue.receive()) == ["a1", "a2", "b1", "b2"]


def test_lowering_the_delay_keeps_a_group_in_order(sqs, name):
    queue = Queue(sqs, name, DelaySeconds="900")
    queue.send("a1")
    sqs.set_queue_attributes(QueueUrl=queue.url, Attributes={"DelaySeconds": "0"})
    queue.send_batch("a2", "b1")
    assert bodies(queue.receive()) == ["b1"]


def test_long_poll_wakes_when_a_group_unlocks(queue):
    queue.send_batch("a1", "a2")
    (first,) = queue.receive(1)
    with ThreadPoolExecutor() as pool:
        polled = pool.submit(queue.receive, WaitTimeSeconds=WAIT_S)
        assert queue.receive() == []
        queue.delete(first)
        assert bodies(polled.result()) == ["a2"]


def test_duplicate_gets_the_original_id_even_after_a_delete(queue):
    original = queue.send("one", MessageDeduplicationId="x")
    (message,) = queue.receive()
    assert (message["MessageId"], message["Attributes"]["SequenceNumber"]) == identity(original)
    assert message["Attributes"].items() >= {"MessageGroupId": "a", "MessageDeduplicationId": "x"}.items()
    queue.delete(message)
    duplicate = queue.send("two", "b", MessageDeduplicationId="x")
    assert identity(duplicate) == identity(original)
    assert duplicate["MD5OfMessageBody"] == md5(b"two").hexdigest()
    assert queue.receive() == []


def test_batch_is_deduplicated_by_content(queue):
    first, second, repeated = queue.send_batch("a1", "a2", "a1")
    assert identity(repeated) == identity(first)
    assert first["SequenceNumber"] < second["SequenceNumber"]
    assert bodies(queue.receive()) == ["a1", "a2"]


def test_deduplication_scope_can_be_the_group(sqs, name):
    queue = Queue(sqs, name, DeduplicationScope="messageGroup")
    first, other, repeated = (queue.send("same", group) for group in ("a", "b" * 128, "a"))
    assert identity(first) == identity(repeated) != identity(other)
    ids = [message["Attributes"]["MessageDeduplicationId"] for message in queue.receive()]
    assert ids == [sha256(b"same").hexdigest()] * 2


@pytest.mark.parametrize(("old", "new"), [("queue", "messageGroup"), ("messageGroup", "queue")])
def test_retry_across_a_change_of_scope_is_stored_once(sqs, name, old, new):
    queue = Queue(sqs, name, DeduplicationScope=old)
    originals = [queue.send("first", MessageDeduplicationId="x"), queue.send("a2")]
    sqs.set_queue_attributes(QueueUrl=queue.url, Attributes={"DeduplicationScope": new})
    retries = [queue.send("first", MessageDeduplicationId="x"), queue.send_batch("a2", "a3")[0]]
    assert list(map(identity, retries)) == list(map(identity, originals))
    queue.send("other group", "b", MessageDeduplicationId="x")
    assert bodies(queue.receive()) == ["first", "a2", "a3", "other group"]


def test_retried_groups_keep_their_order_behind_waiting_ones(queue):
    queue.send_batch("a1", "b1", "b2", "c1", "a2")
    assert bodies(queue.receive(3, VisibilityTimeout=0)) == ["a1", "a2", "b1"]
    assert bodies(queue.receive()) == ["c1", "a1", "a2", "b1", "b2"]


def test_worker_can_delete_a_message_that_was_purged(sqs, queue):
    queue.send_batch("a1", "a2", "b1")
    first, *others = queue.receive()
    sqs.purge_queue(QueueUrl=queue.url)
    queue.send("a3")
    queue.delete(first)
    entries = [{"Id": each["Body"], "ReceiptHandle": each["ReceiptHandle"]} for each in others]
    assert len(sqs.delete_message_batch(QueueUrl=queue.url, Entries=entries)["Successful"]) == 2
    assert bodies(queue.receive()) == ["a3"]


def test_receive_attempt_is_repeated_and_restarts_the_timeout(queue):
    queue.send_batch("a1", "a2")
    first = queue.receive(ReceiveRequestAttemptId="try", VisibilityTimeout=600)
    assert bodies(first) == ["a1", "a2"]
    assert queue.receive(ReceiveRequestAttemptId="other") == []
    assert queue.receive(ReceiveRequestAttemptId="try", VisibilityTimeout=1) == first
    assert bodies(queue.receive(WaitTimeSeconds=WAIT_S)) == ["a1", "a2"]


def test_expired_handle_is_refused_and_a_repeated_delete_succeeds(queue):
    queue.send("one")
    (old,) = queue.receive()
    queue.hide(old, 0)
    (new,) = queue.receive(WaitTimeSeconds=WAIT_S)
    for refused in (queue.delete, lambda message: queue.hide(message, 5)):
        with pytest.raises(ClientError, match=r"InvalidParameterValue.*The receipt handle has expired"):
            refused(old)
    queue.delete(new, new)


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"MessageDeduplicationId": "x"}, "MissingParameter.*MessageGroupId"),
        ({"MessageGroupId": "a"}, "InvalidParameterValue.*ContentBasedDeduplication"),
        ({"MessageGroupId": "a b", "MessageDeduplicationId": "x"}, "Value a b for parameter MessageGroupId"),
        ({"MessageGroupId": "a", "MessageDeduplicationId": "x" * 129}, "parameter MessageDeduplicationId"),
        ({"MessageGroupId": "a", "MessageDeduplicationId": "x", "DelaySeconds": 5}, "parameter DelaySeconds"),
    ],
)
def test_invalid_send_is_refused(sqs, name, options, error):
    queue = Queue(sqs, name, ContentBasedDeduplication="false")
    with pytest.raises(ClientError, match=error):
        sqs.send_message(QueueUrl=queue.url, MessageBody="one", **options)
    assert queue.receive() == []


def test_group_on_a_standard_queue_locks_nothing(sqs, name):
    url = sqs.create_queue(QueueName=name)["QueueUrl"]
    for body in "12":
        assert "SequenceNumber" not in sqs.send_message(QueueUrl=url, MessageBody=body, MessageGroupId="tenant")
        (message,) = sqs.receive_message(QueueUrl=url, MessageSystemAttributeNames=["All"])["Messages"]
        assert (message["Body"], message["Attributes"]["MessageGroupId"]) == (body, "tenant")


@pytest.mark.verify
def test_locks_attempts_and_deduplication_survive_a_leader_kill(cluster, name):
    queue = Queue(cluster.nodes[0].client(retries=None), name, VisibilityTimeout="600")
    original, *_ = queue.send_batch("a1", "a2", "a3")
    held = queue.receive(2, ReceiveRequestAttemptId="try")
    leader = cluster.leader(f"{name}.fifo")
    leader.kill()
    for node in (each for each in cluster.nodes if each is not leader):
        queue.client = node.client(retries=None)
        assert identity(queue.send("a1")) == identity(original)
        assert queue.receive() == []
        assert queue.receive(2, ReceiveRequestAttemptId="try") == held
    queue.delete(*held)
    assert bodies(queue.receive()) == ["a3"]
