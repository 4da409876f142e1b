"""What test_sns.py shares with other tests."""

import pytest
from botocore.exceptions import ClientError


def subscribed(sns, sqs, topic, name, **attributes):
    """Create a queue and subscribe it. Return its URL and the subscription's ARN."""
    url = sqs.create_queue(QueueName=name, Attributes={"FifoQueue": "true"} if ".fifo" in name else {})["QueueUrl"]
    arn = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]
    return url, sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=arn, Attributes=attributes)[
        "SubscriptionArn"
    ]


def received(sqs, url):
    """A publish returns after its copies are stored, so there is no need to wait."""
    options = {"MaxNumberOfMessages": 10, "MessageAttributeNames": ["All"], "AttributeNames": ["All"]}
    return sqs.receive_message(QueueUrl=url, **options).get("Messages", [])


def bodies(sqs, url):
    return [message["Body"] for message in received(sqs, url)]


def code(call, **params):
    with pytest.raises(ClientError) as caught:
        call(**params)
    return caught.value.response["Error"]["Code"]
