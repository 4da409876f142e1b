"""Request paths of SQS clients."""

import json
from contextlib import ExitStack, closing
from functools import partial
from http.client import HTTPConnection

from tests.calls.measure import request_path
from tests.compare.load.sqs_client import AUTHORIZATION


def call(connection, action, **parameters):
    headers = {"Authorization": AUTHORIZATION, "Content-Type": "application/x-amz-json-1.0"}
    headers["X-Amz-Target"] = f"AmazonSQS.{action}"
    connection.request("POST", "/", json.dumps(parameters).encode(), headers)
    response = connection.getresponse()
    body = response.read()
    assert response.status == 200, body
    return json.loads(body or b"{}")


def _round_trips(cluster, names):
    """Each connection sends, receives and deletes a message."""
    with ExitStack() as stack:
        queues = []
        for name in names:
            connection = stack.enter_context(closing(HTTPConnection("127.0.0.1", cluster.ports["sqs"])))
            url = call(connection, "CreateQueue", QueueName=name)["QueueUrl"]
            queues.append(partial(call, connection, QueueUrl=url))

        def run_round():
            cluster.at_once([partial(each, "SendMessage", MessageBody="x" * 100) for each in queues])
            results = cluster.at_once([partial(each, "ReceiveMessage", WaitTimeSeconds=5) for each in queues])
            handles = [result["Messages"][0]["ReceiptHandle"] for result in results]
            pairs = zip(queues, handles, strict=True)
            return len(cluster.at_once([partial(each, "DeleteMessage", ReceiptHandle=at) for each, at in pairs]))

        yield run_round


@request_path(calls_max=405)
def sqs_shared(cluster):
    yield from _round_trips(cluster, ["sqs-shared"] * 20)


@request_path(calls_max=1340)
def sqs_spread(cluster):
    yield from _round_trips(cluster, [f"sqs-spread-{n}" for n in range(10)])
