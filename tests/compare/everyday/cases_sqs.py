"""SQS and SNS, through boto3. There is no peer, so compare the CPU time of the small and the large size."""

import contextlib
import itertools
import json
import os

import boto3
from botocore.config import Config
from harness import BODY, Suite, expect, fresh_name

os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
suite = Suite()
TEXT = BODY.decode()


def connect(broker, stack, service="sqs"):
    client = boto3.client(
        service,
        endpoint_url=f"http://{broker.address}",
        region_name="us-east-1",
        aws_access_key_id="dummy",
        aws_secret_access_key="dummy",
        config=Config(retries={"total_max_attempts": 1}, proxies={}),
    )
    return stack.enter_context(contextlib.closing(client))


def create(sqs, stack, fifo=False):
    attributes = {"VisibilityTimeout": "600"} | ({"FifoQueue": "true"} if fifo else {})
    url = sqs.create_queue(QueueName=fresh_name() + ".fifo" * fifo, Attributes=attributes)["QueueUrl"]
    stack.callback(sqs.delete_queue, QueueUrl=url)
    return url


def fill(sqs, url, count, fields=lambda n: {}):
    for start in range(0, count, 10):
        entries = [{"Id": str(n), "MessageBody": TEXT, **fields(n)} for n in range(start, start + 10)]
        expect(len(sqs.send_message_batch(QueueUrl=url, Entries=entries)["Successful"]), 10)


def receive(sqs, url, **options):
    messages = sqs.receive_message(QueueUrl=url, MaxNumberOfMessages=10, **options)["Messages"]
    expect([message["Body"] for message in messages], [TEXT] * 10)
    return messages


def receive_and_delete(sqs, url, **options):
    messages = receive(sqs, url, **options)
    entries = [{"Id": str(n), "ReceiptHandle": message["ReceiptHandle"]} for n, message in enumerate(messages)]
    expect(len(sqs.delete_message_batch(QueueUrl=url, Entries=entries)["Successful"]), 10)
    return messages


def in_group(group):
    return {"MessageGroupId": str(group), "MessageDeduplicationId": fresh_name()}


@suite.case("Send, receive and delete in tens, {} attributes, per message", 0, 10)
def attributes(broker, size, stack):
    url = create(sqs := connect(broker, stack), stack)
    values = {f"name{n}": {"DataType": "String", "StringValue": "value"} for n in range(size)}

    def step():
        fill(sqs, url, 10, lambda n: {"MessageAttributes": values})
        messages = receive_and_delete(sqs, url, MessageAttributeNames=["All"], MessageSystemAttributeNames=["All"])
        expect(messages[0].get("MessageAttributes", {}), values)

    return broker.repeat(step, 10)


@suite.case("FIFO: receive and delete in tens, 5,000 messages in {:,} groups, per message", 10, 1_000)
def fifo(broker, size, stack):
    url = create(sqs := connect(broker, stack), stack, fifo=True)
    fill(sqs, url, 5_000, lambda n: in_group(n % size))
    return broker.repeat(lambda: receive_and_delete(sqs, url), 10, calls_max=500)


@suite.case("FIFO: send, receive and delete in tens, behind a blocked group of {:,}, per message", 100, 10_000)
def blocked_group(broker, size, stack):
    url = create(sqs := connect(broker, stack), stack, fifo=True)
    fill(sqs, url, size, lambda n: in_group("blocked"))
    receive(sqs, url)
    return broker.repeat(lambda: (fill(sqs, url, 10, in_group), receive_and_delete(sqs, url)), 10)


@suite.case("ReceiveMessage on an empty queue")
def receive_nothing(broker, _, stack):
    url = create(sqs := connect(broker, stack), stack)
    return broker.repeat(lambda: expect(sqs.receive_message(QueueUrl=url).get("Messages", []), []))


def in_flight(sqs, stack, count):
    fill(sqs, url := create(sqs, stack), count)
    return url, [message["ReceiptHandle"] for _ in range(count // 10) for message in receive(sqs, url)]


@suite.case("ChangeMessageVisibility, {:,} in flight", 50, 5_000)
def visibility(broker, size, stack):
    url, handles = in_flight(sqs := connect(broker, stack), stack, size)
    turns = itertools.cycle(handles)
    return broker.repeat(
        lambda: sqs.change_message_visibility(QueueUrl=url, ReceiptHandle=next(turns), VisibilityTimeout=900)
    )


@suite.case("GetQueueAttributes, {:,} in flight", 50, 5_000)
def queue_attributes(broker, size, stack):
    url, _ = in_flight(sqs := connect(broker, stack), stack, size)

    def step():
        found = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["All"])["Attributes"]
        expect(found["ApproximateNumberOfMessagesNotVisible"], str(size))

    return broker.repeat(step)


@suite.case("GetQueueUrl among {:,} queues", 10, 300)
def queue_url(broker, size, stack):
    sqs = connect(broker, stack)
    url, *_ = [create(sqs, stack) for _ in range(size)]
    return broker.repeat(lambda: expect(sqs.get_queue_url(QueueName=url.rpartition("/")[2])["QueueUrl"], url))


@suite.case("ListQueues with a prefix that one of {:,} queues has", 10, 1_000)
def list_queues(broker, size, stack):
    sqs = connect(broker, stack)
    url = [create(sqs, stack) for _ in range(size)][-1]
    return broker.repeat(
        lambda: expect(sqs.list_queues(QueueNamePrefix=url.rpartition("/")[2])["QueueUrls"], [url])
    )


def time_publishing(broker, stack, size, filtered):
    sqs, sns = connect(broker, stack), connect(broker, stack, "sns")
    topic, urls = sns.create_topic(Name=fresh_name())["TopicArn"], [create(sqs, stack) for _ in range(size)]
    stack.callback(sns.delete_topic, TopicArn=topic)
    for n, url in enumerate(urls):
        arn = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]
        policy = {"FilterPolicy": json.dumps({"user": [f"u{n}"]})} if filtered else {}
        sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=arn, Attributes=policy)
    values = {"user": {"DataType": "String", "StringValue": "u0"}}
    result = broker.repeat(lambda: sns.publish(TopicArn=topic, Message=TEXT, MessageAttributes=values))
    expect(["Messages" in sqs.receive_message(QueueUrl=url) for url in urls[:2]], [True, not filtered])
    return result


@suite.case("SNS Publish to {} queues", 2, 100)
def fan_out(broker, size, stack):
    return time_publishing(broker, stack, size, filtered=False)


@suite.case("SNS Publish that passes one of {} filters", 5, 500)
def filters(broker, size, stack):
    return time_publishing(broker, stack, size, filtered=True)
