"""Redrive policies and message move tasks, through boto3."""

import json
import time
from contextlib import closing

import pytest
from botocore.exceptions import ClientError

from tests.integration.sqs.redrive_helpers import wait_for


def arn(name):
    return f"arn:aws:sqs:us-east-1:123456789012:{name}"


def policy(target, count=1):
    return json.dumps({"deadLetterTargetArn": arn(target), "maxReceiveCount": count})


def create(sqs, name, **attributes):
    if name.endswith(".fifo"):
        attributes |= {"FifoQueue": "true", "ContentBasedDeduplication": "true"}
    return sqs.create_queue(QueueName=name, Attributes=attributes)["QueueUrl"]


def pair(sqs, name, count=1):
    """Create a queue and its dead-letter queue, `dead-NAME`, and return their URLs."""
    dead = create(sqs, f"dead-{name}")
    return create(sqs, name, RedrivePolicy=policy(f"dead-{name}", count)), dead


def send(sqs, url, count, **fields):
    for first in range(0, count, 10):
        numbers = map(str, range(first, min(count, first + 10)))
        entries = [{"Id": each, "MessageBody": each, **fields} for each in numbers]
        assert not sqs.send_message_batch(QueueUrl=url, Entries=entries).get("Failed")


def receive(sqs, url, count, visibility_s=60):
    messages = []
    while len(messages) < count:
        messages += sqs.receive_message(
            QueueUrl=url,
            MaxNumberOfMessages=min(10, count - len(messages)),
            WaitTimeSeconds=15,
            VisibilityTimeout=visibility_s,
            MessageSystemAttributeNames=["All"],
            MessageAttributeNames=["All"],
        )["Messages"]
    return messages


def release(sqs, url, messages):
    for each in messages:
        sqs.change_message_visibility(QueueUrl=url, ReceiptHandle=each["ReceiptHandle"], VisibilityTimeout=0)


def finds_nothing(sqs, url):
    """Poll once, which moves the messages that have reached `maxReceiveCount`."""
    return "Messages" not in sqs.receive_message(QueueUrl=url, MaxNumberOfMessages=10, VisibilityTimeout=0)


def backlog(sqs, url):
    names = ["ApproximateNumberOfMessages", "ApproximateNumberOfMessagesNotVisible"]
    return sum(map(int, sqs.get_queue_attributes(QueueUrl=url, AttributeNames=names)["Attributes"].values()))


def tasks(sqs, name):
    return sqs.list_message_move_tasks(SourceArn=arn(name), MaxResults=10)["Results"]


def ended_task(sqs, name):
    wait_for(lambda: tasks(sqs, name)[0]["Status"] not in ("RUNNING", "CANCELLING"))
    return tasks(sqs, name)[0]


def refusal(action, **params):
    with pytest.raises(ClientError) as caught:
        action(**params)
    return "{Code}: {Message}".format(**caught.value.response["Error"])


@pytest.mark.parametrize("suffix", ["", ".fifo"])
def test_messages_move_after_max_receives_and_return_as_new_ones(sqs, name, suffix):
    name += suffix
    url, dead = pair(sqs, name, count=3)
    attributes = {"n": {"DataType": "Number", "StringValue": "7"}}
    send(sqs, url, 3, MessageAttributes=attributes, **({"MessageGroupId": "g"} if suffix else {}))
    first = receive(sqs, url, 3)
    release(sqs, url, first)
    receive(sqs, url, 3, visibility_s=1)  # several messages that time out together all count
    third = receive(sqs, url, 3, visibility_s=1)
    assert [each["Attributes"]["ApproximateReceiveCount"] for each in third] == ["3"] * 3

    wait_for(lambda: finds_nothing(sqs, url) and backlog(sqs, dead) == 3 and backlog(sqs, url) == 0)
    letters = receive(sqs, dead, 3)
    for letter, original in zip(letters, first, strict=True):
        system = letter["Attributes"]
        assert (letter["MessageId"], letter["MessageAttributes"]) == (original["MessageId"], attributes)
        assert (system["DeadLetterQueueSourceArn"], system["ApproximateReceiveCount"]) == (arn(name), "4")
        assert (system["SentTimestamp"] == original["Attributes"]["SentTimestamp"]) == (not suffix)
        assert system.get("MessageDeduplicationId") == (letter["MessageId"] if suffix else None)
    release(sqs, dead, letters)

    sqs.start_message_move_task(SourceArn=arn(f"dead-{name}"))
    task = ended_task(sqs, f"dead-{name}")
    started_ms = task.pop("StartedTimestamp")
    assert task == {
        "Status": "COMPLETED",
        "SourceArn": arn(f"dead-{name}"),
        "ApproximateNumberOfMessagesMoved": 3,
        "ApproximateNumberOfMessagesToMove": 3,
    }
    moved = receive(sqs, url, 3)
    assert [each["Body"] for each in moved] == ["0", "1", "2"]
    assert len({each["MessageId"] for each in moved + first}) == 6
    for each in moved:
        assert (each["Attributes"]["ApproximateReceiveCount"], each["MessageAttributes"]) == ("1", attributes)
        assert int(each["Attributes"]["SentTimestamp"]) >= started_ms
        assert "DeadLetterQueueSourceArn" not in each["Attributes"]
    assert backlog(sqs, dead) == 0


def test_receive_with_visibility_zero_counts(sqs, name):
    url, dead = pair(sqs, name, count="2")
    send(sqs, url, 1)
    receive(sqs, url, 2, visibility_s=0)
    assert "Messages" not in sqs.receive_message(QueueUrl=url)
    assert receive(sqs, dead, 1)[0]["Body"] == "0"


def test_policies_are_checked_and_sources_listed(sqs, name):
    allow = json.dumps({"redrivePermission": "byQueue", "sourceQueueArns": [arn(f"{name}-a"), arn(f"{name}-b")]})
    dead = create(sqs, name, RedriveAllowPolicy=allow)
    urls = [create(sqs, f"{name}-{each}", RedrivePolicy=policy(name, 5)) for each in "aba"][:2]
    found = sqs.get_queue_attributes(QueueUrl=urls[0], AttributeNames=["All"])["Attributes"]
    assert found["RedrivePolicy"] == policy(name, 5).replace(" ", "")
    for queue, attribute, text, reason in [
        ("c", "RedrivePolicy", policy(name), "does not allow"),
        ("c", "RedrivePolicy", policy(f"{name}-missing"), "does not exist"),
        ("c.fifo", "RedrivePolicy", policy(name), "same type"),
        ("c", "RedrivePolicy", policy(name, 0), "maxReceiveCount"),
        ("c", "RedrivePolicy", "{", "truncated"),
        ("c", "RedriveAllowPolicy", '{"redrivePermission": "byQueue"}', "is required"),
        ("c", "RedriveAllowPolicy", '{"redrivePermission": "some"}', "Invalid enum"),
    ]:
        assert reason in refusal(create, sqs=sqs, name=f"{name}-{queue}", **{attribute: text})
    page = sqs.list_dead_letter_source_queues(QueueUrl=dead, MaxResults=1)
    rest = sqs.list_dead_letter_source_queues(QueueUrl=dead, MaxResults=1, NextToken=page["NextToken"])
    assert (page["queueUrls"] + rest["queueUrls"], rest.get("NextToken")) == (urls, None)
    sqs.set_queue_attributes(QueueUrl=urls[0], Attributes={"RedrivePolicy": ""})
    assert sqs.list_dead_letter_source_queues(QueueUrl=dead)["queueUrls"] == urls[1:]


def test_task_is_rate_limited_cancelled_and_fails_without_a_destination(sqs, name):
    (url, dead), source = pair(sqs, name), f"dead-{name}"
    other = create(sqs, f"other-{name}")
    send(sqs, dead, 100)
    start = {"SourceArn": arn(source), "DestinationArn": arn(f"other-{name}"), "MaxNumberOfMessagesPerSecond": 2}
    began = time.monotonic()
    handle = sqs.start_message_move_task(**start)["TaskHandle"]
    assert "already a task running" in refusal(sqs.start_message_move_task, **start)
    assert tasks(sqs, source)[0].items() >= {**start, "Status": "RUNNING", "TaskHandle": handle}.items()
    receive(sqs, other, 3)
    sqs.cancel_message_move_task(TaskHandle=handle)
    moved = ended_task(sqs, source)["ApproximateNumberOfMessagesMoved"]
    assert 3 <= moved <= 2 + 2 * (time.monotonic() - began)
    assert (backlog(sqs, other), backlog(sqs, dead)) == (moved, 100 - moved)

    sqs.start_message_move_task(SourceArn=arn(source))  # these messages were sent here directly
    assert ended_task(sqs, source)["FailureReason"] == "CouldNotDetermineMessageSource"
    handle = sqs.start_message_move_task(**start)["TaskHandle"]
    sqs.delete_queue(QueueUrl=other)
    task = ended_task(sqs, source)
    assert task["FailureReason"] == "AWS.SimpleQueueService.NonExistentQueue"
    assert backlog(sqs, dead) == 100 - moved - task["ApproximateNumberOfMessagesMoved"]
    assert [each["Status"] for each in tasks(sqs, source)] == ["FAILED", "FAILED", "CANCELLED"]
    assert backlog(sqs, url) == 0

    assert "has ended" in refusal(sqs.cancel_message_move_task, TaskHandle=handle)
    assert "TaskHandle is invalid" in refusal(sqs.cancel_message_move_task, TaskHandle="é")
    assert "ResourceNotFoundException" in refusal(sqs.start_message_move_task, **start)
    assert "Dead Letter Queue" in refusal(sqs.start_message_move_task, SourceArn=arn(name))


@pytest.mark.verify
def test_task_moves_each_message_once_through_a_leader_kill(cluster, name):
    with closing(cluster.nodes[0].client(retries=None)) as sqs:
        url, dead = pair(sqs, name)
        send(sqs, dead, 200)
        leader = cluster.leader(f"dead-{name}")
        start = {"SourceArn": arn(f"dead-{name}"), "DestinationArn": arn(name)}
        sqs.start_message_move_task(**start, MaxNumberOfMessagesPerSecond=50)
        wait_for(lambda: backlog(sqs, url) > 50)
    leader.kill()
    with closing(next(each for each in cluster.nodes if each is not leader).client(retries=None)) as sqs:
        task = ended_task(sqs, f"dead-{name}")
        assert (task["Status"], task["ApproximateNumberOfMessagesMoved"]) == ("COMPLETED", 200)
        assert (backlog(sqs, url), backlog(sqs, dead)) == (200, 0)
        assert [each["Body"] for each in receive(sqs, url, 200)] == list(map(str, range(200)))


def test_largest_message_moves_both_ways(sqs, name):
    (url, dead), body = pair(sqs, name), "x" * 1_048_576
    sqs.send_message(QueueUrl=url, MessageBody=body)
    receive(sqs, url, 1, visibility_s=0)
    wait_for(lambda: finds_nothing(sqs, url) and backlog(sqs, dead))
    sqs.start_message_move_task(SourceArn=arn(f"dead-{name}"))
    assert receive(sqs, url, 1)[0]["Body"] == body


def test_rate_limited_task_covers_every_partition_of_a_native_queue(broker, sqs, name):
    with broker.native() as client:
        dead = client.queue(f"dead-{name}", partitions=3)
        client.queue(name, dead_letter=dead.name)
        for number in range(30):
            dead.publish(b"x", key=str(number).encode())
        start = {"SourceArn": arn(dead.name), "DestinationArn": arn(name), "MaxNumberOfMessagesPerSecond": 500}
        sqs.start_message_move_task(**start)
        task = ended_task(sqs, dead.name)
        assert (task["ApproximateNumberOfMessagesMoved"], task["ApproximateNumberOfMessagesToMove"]) == (30, 30)
        assert dead.redrive_status().moved == 30


@pytest.mark.parametrize("suffix", ["", ".fifo"])
def test_messages_stay_receivable_while_the_dead_letter_queue_is_missing(sqs, name, suffix):
    url, dead = pair(sqs, name + suffix)
    sqs.delete_queue(QueueUrl=dead)
    send(sqs, url, 1, MessageGroupId="g")
    for count in "123":
        [message] = receive(sqs, url, 1)
        assert message["Attributes"]["ApproximateReceiveCount"] == count
        release(sqs, url, [message])
        assert backlog(sqs, url) == 1
    create(sqs, f"dead-{name}{suffix}")
    wait_for(lambda: finds_nothing(sqs, url))
    assert receive(sqs, dead, 1)[0]["MessageId"] == message["MessageId"]


@pytest.mark.parametrize("suffix", ["", ".fifo"])
def test_removing_the_policy_requeues_messages_that_could_not_move_unless_fifo(broker, sqs, name, suffix):
    name += suffix
    with broker.native() as client:
        client.queue(f"dead-{name}", max_backlog_records=1).publish(b"fills the queue", group="other")
    url = create(sqs, name, RedrivePolicy=policy(f"dead-{name}"))
    send(sqs, url, 3, MessageGroupId="g")
    release(sqs, url, receive(sqs, url, 3))
    assert not sqs.receive_message(QueueUrl=url).get("Messages")
    assert backlog(sqs, url) == 3
    if suffix:
        with pytest.raises(ClientError, match="would return out of order"):
            sqs.set_queue_attributes(QueueUrl=url, Attributes={"RedrivePolicy": ""})
        return
    sqs.set_queue_attributes(QueueUrl=url, Attributes={"RedrivePolicy": ""})
    messages = receive(sqs, url, 3)
    assert [each["Body"] for each in messages] == ["0", "1", "2"]
    for each in messages:
        sqs.delete_message(QueueUrl=url, ReceiptHandle=each["ReceiptHandle"])
    assert backlog(sqs, url) == 0


@pytest.mark.verify
def test_delete_queue_succeeds_although_dead_letters_cannot_move(broker, sqs, name):
    with broker.native() as client:
        queue = client.queue(name, dead_letter=f"{name}-missing")
        queue.publish("order")
        (message,) = queue.receive()
        message.reject()
    sqs.delete_queue(QueueUrl=sqs.get_queue_url(QueueName=name)["QueueUrl"])
    assert "QueueUrls" not in sqs.list_queues(QueueNamePrefix=name)
