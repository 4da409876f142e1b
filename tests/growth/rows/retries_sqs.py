"""Each SQS message is hidden for about an hour, with another timeout than its neighbours, and returns when due."""

import asyncio
import json
from http.client import HTTPConnection

from tests.growth.rows.retries import DELAY_S, consume, crash_and_skip_the_delay, publish

SIZE = 200_000


def run(meter, size):
    broker = meter.start("--sqs", "127.0.0.1:0")
    publish(broker, size)
    connection = HTTPConnection(broker.ready["sqs"], timeout=120)  # boto3 takes ten times the broker's CPU time

    def call(action, **fields):
        headers = {"X-Amz-Target": f"AmazonSQS.{action}", "Content-Type": "application/x-amz-json-1.0"}
        connection.request("POST", "/", json.dumps(fields).encode(), headers)
        response = connection.getresponse()
        result = json.loads(response.read())
        assert response.status == 200, result
        return result

    url, missing = call("GetQueueUrl", QueueName="jobs")["QueueUrl"], set(range(size))
    with meter.phase("SQS receive and change of visibility", size):
        while missing:
            entries = []
            for each in call("ReceiveMessage", QueueUrl=url, MaxNumberOfMessages=10, WaitTimeSeconds=20)[
                "Messages"
            ]:
                missing.remove(number := int(each["Body"]))
                timeout_s, handle = DELAY_S + number % 2, each["ReceiptHandle"]
                entries.append({"Id": str(number), "ReceiptHandle": handle, "VisibilityTimeout": timeout_s})
            assert not call("ChangeMessageVisibilityBatch", QueueUrl=url, Entries=entries).get("Failed")
    connection.close()
    crash_and_skip_the_delay(meter, "Restart with SQS visibility timeouts", size)
    with meter.phase("Delivery after an SQS visibility timeout and a crash", size):
        asyncio.run(consume(broker.ready["native"], range(size), lambda number: False))
