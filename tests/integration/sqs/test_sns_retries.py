"""An SNS publish that one queue refuses is stored once in the others, however often it is retried."""

import json

from tests.integration.sqs.test_sns import bodies, code, subscribed


def test_retry_stores_only_the_missing_copies(broker, sns, sqs, name):
    topic = sns.create_topic(Name=name)["TopicArn"]
    healthy, _ = subscribed(sns, sqs, topic, name)
    full, _ = subscribed(sns, sqs, topic, f"{name}-full")
    with broker.native() as client:
        queue = client.queue(f"{name}-full")
        queue.change(max_backlog_records=1)
        queue.publish(b"fills the queue")
        for _ in range(3):
            assert code(sns.publish, TopicArn=topic, Message="retried")
        queue.purge()
        queue.change(max_backlog_records=None)
    ids = [sns.publish(TopicArn=topic, Message="retried")["MessageId"] for _ in range(2)]
    assert len(set(ids)) == 2
    for url in (healthy, full):
        assert [json.loads(body)["MessageId"] for body in bodies(sqs, url)] == ids
