"""An SNS publish that one queue refuses is stored once in the others, however often the SDK retries it."""

import json

import pytest

from tests.integration.sqs.sns_helpers import bodies, code, subscribed


@pytest.fixture
def topic(broker, sns, sqs, name):
    """A topic's ARN, the URLs of a healthy and a full queue, and a function that makes room."""
    arn = sns.create_topic(Name=name)["TopicArn"]
    urls = [subscribed(sns, sqs, arn, each)[0] for each in (name, f"{name}-full")]
    with broker.native() as client:
        queue = client.queue(f"{name}-full")
        queue.change(max_backlog_records=1)
        queue.publish(b"fills the queue")
        yield arn, *urls, queue.purge


def message_ids(sqs, url):
    return [json.loads(body)["MessageId"] for body in bodies(sqs, url)]


def test_retry_stores_only_the_missing_copies(broker, sqs, topic):
    arn, healthy, full, make_room = topic
    sns, attempts = broker.client("sns", retries=3), []

    def before_attempt(**_):
        attempts.append(None)
        if len(attempts) == 3:
            make_room()

    sns.meta.events.register("before-send.sns.Publish", before_attempt)
    sent = sns.publish(TopicArn=arn, Message="retried")
    assert len(attempts) == 3
    assert message_ids(sqs, healthy) == message_ids(sqs, full) == [sent["MessageId"]]


def test_new_publish_with_the_same_text_reaches_every_queue(sns, sqs, topic):
    arn, healthy, full, make_room = topic
    assert code(sns.publish, TopicArn=arn, Message="refresh") == "Throttling"
    assert len(bodies(sqs, healthy)) == 1
    make_room()
    sent = sns.publish(TopicArn=arn, Message="refresh")
    assert message_ids(sqs, healthy) == message_ids(sqs, full) == [sent["MessageId"]]


@pytest.mark.parametrize("suffix", ["", ".fifo"])
def test_a_retry_is_recognized_after_each_change_of_scope(sns, sqs, name, suffix):
    topic = sns.create_topic(Name=f"{name}.fifo", Attributes={"FifoTopic": "true"})["TopicArn"]
    url, _ = subscribed(sns, sqs, topic, name + suffix, RawMessageDelivery="true")
    scopes = [("Topic", "queue"), ("Topic", "messageGroup"), ("MessageGroup", "messageGroup"), ("Topic", "queue")]
    sent = []
    for topic_scope, queue_scope in scopes:
        sns.set_topic_attributes(TopicArn=topic, AttributeName="FifoThroughputScope", AttributeValue=topic_scope)
        if suffix:
            sqs.set_queue_attributes(QueueUrl=url, Attributes={"DeduplicationScope": queue_scope})
        sent.append(f"message-{len(sent)}")
        for text in sent:
            sns.publish(TopicArn=topic, Message=text, MessageGroupId="group", MessageDeduplicationId=text)
    assert bodies(sqs, url) == sent
