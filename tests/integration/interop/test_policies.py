"""Policies as Kafka and SQS clients see them, and across a restart and a backup."""

import boto3
import pytest
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic

from plait.cli.app import run
from tests.integration.amqp.broker import running_broker


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    flags = "--kafka", "127.0.0.1:0", "--sqs", "127.0.0.1:0"
    with running_broker(tmp_path_factory.mktemp("policies"), *flags) as running:
        yield running


def test_kafka_reads_and_alters_the_declared_retention(broker):
    admin = AdminClient({"bootstrap.servers": broker.ready["kafka"]})

    def retention_ms():
        (described,) = admin.describe_configs([ConfigResource("topic", "events")]).values()
        return described.result()["retention.ms"].value

    with broker.native() as client:
        client.set_policy("hour", "^events$", {"max-age": "1h"})
        admin.create_topics([NewTopic("events", 2, config={"retention.ms": "5000"})])["events"].result()
        entry = ConfigEntry("retention.ms", "6000", incremental_operation=AlterConfigOpType.SET)
        resource = ConfigResource("topic", "events", incremental_configs=[entry])
        admin.incremental_alter_configs([resource])[resource].result()
        assert retention_ms() == "6000"
        assert client.describe("events").settings["retention_ms"] == 3_600_000
        client.delete_policy("hour")
        assert retention_ms() == "6000"


def test_sqs_creates_a_queue_again_and_tags_it_under_a_policy(broker):
    credentials = {"aws_access_key_id": "x", "aws_secret_access_key": "x", "region_name": "us-east-1"}
    sqs = boto3.client("sqs", endpoint_url=f"http://{broker.ready['sqs']}", **credentials)
    with broker.native() as client:
        url = sqs.create_queue(QueueName="jobs", Attributes={"VisibilityTimeout": "5"})["QueueUrl"]
        attributes = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["All"])["Attributes"]
        client.set_policy("p", "^jobs$", {"delivery-limit": 1, "dead-letter-exchange": "x", "consumer-timeout": 9})
        assert sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["All"])["Attributes"] == attributes
        assert sqs.create_queue(QueueName="jobs", Attributes={"VisibilityTimeout": "5"})["QueueUrl"] == url
        sqs.tag_queue(QueueUrl=url, Tags={"team": "a"})
        assert sqs.list_queue_tags(QueueUrl=url)["Tags"] == {"team": "a"}
        assert client.describe("jobs").settings["max_deliveries"] == 2
        client.set_policy("lease", "^brief$", {"lease_ms": 50})
        url = sqs.create_queue(QueueName="brief")["QueueUrl"]
        sqs.send_message(QueueUrl=url, MessageBody="m")
        for _ in range(2):
            assert len(sqs.receive_message(QueueUrl=url, WaitTimeSeconds=20)["Messages"]) == 1
        assert (
            sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["All"])["Attributes"]["VisibilityTimeout"]
            == "30"
        )


@pytest.mark.verify
def test_policies_and_declared_settings_survive_a_restart_and_a_backup(tmp_path):
    first, second, backup = (tmp_path / name for name in ("first", "second", "backup"))
    first.mkdir()
    second.mkdir()
    with running_broker(first) as broker, broker.native() as client:
        client.queue("q", max_backlog_records=9).publish(b"m")
        client.set_policy("p", "^q$", {"max-length": 3, "expires": 600_000, "dead-letter-exchange": "x"})
        client.set_policy("p", "", {"message-ttl": 600_000}, operator=True)
        expected = client.policies(), client.describe("q").settings
    with running_broker(first) as broker:
        assert run(["backup", str(backup), "--server", broker.ready["native"]]) == 0
    with running_broker(second) as broker, broker.native() as client:
        assert run(["restore", str(backup), "--server", broker.ready["native"]]) == 0
        assert (client.policies(), client.describe("q").settings) == expected
        client.delete_policy("p")
        found = client.describe("q")
        assert (found.settings["max_backlog_records"], found.settings["expires_ms"]) == (9, None)
        assert found.details["partitions_detail"][0]["backlog_records"] == 1
