"""What test_visibility.py shares with other tests."""

import json

FIFO = {"FifoQueue": "true", "ContentBasedDeduplication": "true"}


def create(sqs, name, *bodies, **attributes):
    """On a FIFO queue, a body's first letter is its group."""
    fifo = name.endswith(".fifo")
    url = sqs.create_queue(QueueName=name, Attributes=attributes | (FIFO if fifo else {}))["QueueUrl"]
    for body in bodies:
        sqs.send_message(QueueUrl=url, MessageBody=body, **({"MessageGroupId": body[0]} if fifo else {}))
    return url


def receive(sqs, url, count=10, **options):
    response = sqs.receive_message(QueueUrl=url, MaxNumberOfMessages=count, AttributeNames=["All"], **options)
    return response.get("Messages", [])


def attribute(sqs, url, name):
    return sqs.get_queue_attributes(QueueUrl=url, AttributeNames=[name])["Attributes"][name]


def policy(sqs, dead, count):
    return json.dumps({"deadLetterTargetArn": attribute(sqs, dead, "QueueArn"), "maxReceiveCount": count})
