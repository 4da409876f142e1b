"""SQS clients send to a Plait topic, and receive from its shared subscriptions."""

import json
from contextlib import ExitStack

import pytest

from tests.integration.auth.logins import ADMIN, password_flags
from tests.integration.sqs.auth_helpers import client_of, code_of, new_user
from tests.integration.sqs.broker import running_broker


@pytest.fixture
def native(broker):
    with broker.native() as client:
        yield client


@pytest.fixture
def topic(native, name):
    return native.topic(name)


def subscribe(sqs, topic, name):
    return sqs.create_queue(QueueName=f"{topic.name}:{name}")["QueueUrl"]


def receive(sqs, url, **options):
    [message] = sqs.receive_message(QueueUrl=url, WaitTimeSeconds=20, **options)["Messages"]
    return message


def counts(sqs, url):
    found = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["All"])["Attributes"]
    return int(found["ApproximateNumberOfMessages"]), int(found["ApproximateNumberOfMessagesNotVisible"])


@pytest.mark.parametrize("partitions", [1, 3])
def test_each_subscription_receives_every_message(sqs, native, name, partitions):
    topic = native.topic(name, partitions=partitions)
    sqs.send_message(QueueUrl=sqs.get_queue_url(QueueName=name)["QueueUrl"], MessageBody="one", DelaySeconds=0)
    for url in subscribe(sqs, topic, "billing"), subscribe(sqs, topic, "audit.fifo"):
        assert counts(sqs, url) == (1, 0)
        message = receive(sqs, url)
        assert (message["Body"], counts(sqs, url)) == ("one", (0, 1))
        sqs.change_message_visibility(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"], VisibilityTimeout=0)
        sqs.delete_message(QueueUrl=url, ReceiptHandle=receive(sqs, url)["ReceiptHandle"])
        assert counts(sqs, url) == (0, 0)


def test_receipt_handle_works_only_in_its_subscription(sqs, topic):
    topic.publish("one")
    first, second = subscribe(sqs, topic, "first"), subscribe(sqs, topic, "second")
    handle = receive(sqs, first)["ReceiptHandle"]
    receive(sqs, second)
    assert code_of(sqs.delete_message, QueueUrl=second, ReceiptHandle=handle) == "ReceiptHandleIsInvalid"
    sqs.delete_queue(QueueUrl=first)
    receive(sqs, subscribe(sqs, topic, "first"))
    assert code_of(sqs.delete_message, QueueUrl=first, ReceiptHandle=handle) == "ReceiptHandleIsInvalid"


def test_purge_and_delete_affect_only_the_subscription(sqs, topic):
    topic.publish("one")
    first, second = subscribe(sqs, topic, "first"), subscribe(sqs, topic, "second")
    sqs.purge_queue(QueueUrl=first)
    assert counts(sqs, first) == (0, 0)
    sqs.delete_queue(QueueUrl=first)
    with pytest.raises(sqs.exceptions.QueueDoesNotExist):
        sqs.receive_message(QueueUrl=first)
    assert receive(sqs, second)["Body"] == "one"


def test_subscription_keeps_its_dead_letter_settings(sqs, native, topic):
    failed = native.queue(f"{topic.name}-failed").name
    topic.create_subscription("billing", max_deliveries=1, dead_letter=failed)
    topic.publish("one")
    url = subscribe(sqs, topic, "billing")
    policy = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["All"])["Attributes"]["RedrivePolicy"]
    assert json.loads(policy)["deadLetterTargetArn"].endswith(failed)
    receive(sqs, url, VisibilityTimeout=0)
    assert "Messages" not in sqs.receive_message(QueueUrl=url)
    assert receive(sqs, failed)["Body"] == "one"


def test_queue_with_the_whole_name_comes_first(sqs, native, topic):
    url = subscribe(sqs, topic, "billing")
    topic.publish("topic")
    native.queue(f"{topic.name}:billing").publish("queue")
    assert receive(sqs, url)["Body"] == "queue"


def test_misuse_names_the_fix(sqs, topic):
    url = subscribe(sqs, topic, "billing")
    for call in sqs.receive_message, sqs.purge_queue, sqs.delete_queue:
        with pytest.raises(sqs.exceptions.UnsupportedOperation, match=f"create the queue {topic.name}:NAME"):
            call(QueueUrl=topic.name)
    with pytest.raises(sqs.exceptions.UnsupportedOperation, match="Send to its topic"):
        sqs.send_message(QueueUrl=url, MessageBody="one")
    with pytest.raises(sqs.exceptions.ClientError, match="Omit DelaySeconds"):
        sqs.send_message(QueueUrl=topic.name, MessageBody="one", DelaySeconds=1)
    with pytest.raises(sqs.exceptions.ClientError, match="needs an existing topic"):
        sqs.create_queue(QueueName="missing:billing")
    with pytest.raises(sqs.exceptions.ClientError, match="takes no attributes"):
        sqs.create_queue(QueueName=f"{topic.name}:other", Attributes={"DelaySeconds": "1"})


@pytest.mark.verify
def test_rights_on_the_topic_apply_to_its_subscriptions(tmp_path):
    with ExitStack() as stack:
        node = stack.enter_context(running_broker(tmp_path, *password_flags(tmp_path)))
        admin = stack.enter_context(node.native(**ADMIN))
        topic = admin.topic("events")
        grants = {"read": "events"}, {"write": "events"}, {"read": "events:*"}
        reader, writer, other = (
            stack.enter_context(client_of(node, new_user(admin, **grant), "sqs")) for grant in grants
        )
        url = subscribe(reader, topic, "billing")
        writer.send_message(QueueUrl="events", MessageBody="one")
        assert code_of(reader.send_message, QueueUrl="events", MessageBody="two") == "AccessDenied"
        assert code_of(reader.delete_queue, QueueUrl=url) == "AccessDenied"
        assert code_of(writer.receive_message, QueueUrl=url) == "AccessDenied"
        assert code_of(writer.create_queue, QueueName="events:other") == "AccessDenied"
        with pytest.raises(other.exceptions.QueueDoesNotExist):
            other.receive_message(QueueUrl=url)
        assert receive(reader, url)["Body"] == "one"
