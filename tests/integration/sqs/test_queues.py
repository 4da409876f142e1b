"""Queue administration through boto3."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest
from botocore.exceptions import ClientError

MISSING = "AWS.SimpleQueueService.NonExistentQueue"


def code(call, **arguments):
    with pytest.raises(ClientError) as raised:
        call(**arguments)
    return raised.value.response["Error"]["Code"]


def attributes(sqs, url, *names):
    return sqs.get_queue_attributes(QueueUrl=url, AttributeNames=names or ["All"]).get("Attributes", {})


@pytest.fixture
def url(sqs, name):
    return sqs.create_queue(QueueName=name)["QueueUrl"]


def test_a_new_queue_has_the_defaults_of_sqs(sqs, name, url):
    found = attributes(sqs, url)
    assert found.pop("CreatedTimestamp") == found.pop("LastModifiedTimestamp")
    assert found.pop("QueueArn").endswith(f":123456789012:{name}")
    assert found == {
        "ApproximateNumberOfMessages": "0",
        "ApproximateNumberOfMessagesDelayed": "0",
        "ApproximateNumberOfMessagesNotVisible": "0",
        "DelaySeconds": "0",
        "MaximumMessageSize": "1048576",
        "MessageRetentionPeriod": "345600",
        "ReceiveMessageWaitTimeSeconds": "0",
        "SqsManagedSseEnabled": "false",
        "VisibilityTimeout": "30",
    }
    assert sqs.get_queue_url(QueueName=name)["QueueUrl"] == url


def test_attributes_read_back_as_set(sqs, name):
    url = sqs.create_queue(QueueName=f"{name}.fifo", Attributes={"FifoQueue": "true"})["QueueUrl"]
    given = {
        "ContentBasedDeduplication": "true",
        "DeduplicationScope": "messageGroup",
        "DelaySeconds": "900",
        "FifoThroughputLimit": "perMessageGroupId",
        "KmsDataKeyReusePeriodSeconds": "600",
        "MaximumMessageSize": "1024",
        "MessageRetentionPeriod": "60",
        "Policy": '{"Id":"%s"}' % ("x" * 8_000),
        "ReceiveMessageWaitTimeSeconds": "20",
        "VisibilityTimeout": "0",
    }
    sqs.set_queue_attributes(QueueUrl=url, Attributes=given)
    assert attributes(sqs, url, *given) == given
    assert sqs.create_queue(QueueName=f"{name}.fifo", Attributes=given | {"FifoQueue": "true"})["QueueUrl"] == url
    sqs.set_queue_attributes(QueueUrl=url, Attributes={"Policy": ""})
    assert attributes(sqs, url, "Policy", "DelaySeconds") == {"DelaySeconds": "900"}


def test_invalid_attributes_change_nothing(sqs, url):
    for key, value, expected in [
        ("VisibilityTimeout", "43201", "InvalidAttributeValue"),
        ("MessageRetentionPeriod", "59", "InvalidAttributeValue"),
        ("MaximumMessageSize", "²", "InvalidAttributeValue"),
        ("Policy", '{"a":' + "[" * 20_000, "InvalidAttributeValue"),
        ("FifoQueue", "false", "InvalidAttributeName"),
        ("DeduplicationScope", "queue", "InvalidAttributeName"),
        ("ContentBasedDeduplication", "true", "InvalidAttributeName"),
        ("QueueArn", "x", "InvalidAttributeName"),
    ]:
        assert (
            code(sqs.set_queue_attributes, QueueUrl=url, Attributes={"DelaySeconds": "5", key: value}) == expected
        )
    assert attributes(sqs, url, "DelaySeconds") == {"DelaySeconds": "0"}
    assert code(sqs.get_queue_attributes, QueueUrl=url, AttributeNames=["Colour"]) == "InvalidAttributeName"


def test_invalid_names_are_refused(sqs):
    for name, fifo in [("", False), ("a" * 81, False), ("a.b", False), ("a.fifo", False), ("a", True)]:
        given = {"FifoQueue": str(fifo)}
        assert code(sqs.create_queue, QueueName=name, Attributes=given) == "InvalidParameterValue"


def test_creating_again_compares_only_the_given_attributes(sqs, name):
    given = [
        {"DelaySeconds": "1", "VisibilityTimeout": "30"},
        {"DelaySeconds": "1", "MaximumMessageSize": "1048576"},
    ]
    with ThreadPoolExecutor(4) as pool:
        urls = set(pool.map(lambda each: sqs.create_queue(QueueName=name, Attributes=each)["QueueUrl"], given * 2))
    assert urls == {sqs.create_queue(QueueName=name)["QueueUrl"]}
    assert code(sqs.create_queue, QueueName=name, Attributes={"DelaySeconds": "2"}) == "QueueAlreadyExists"


def test_a_deleted_queue_is_missing_and_its_name_is_free(sqs, name, url):
    sqs.tag_queue(QueueUrl=url, Tags={"old": "1"})
    sqs.delete_queue(QueueUrl=url)
    assert code(sqs.get_queue_url, QueueName=name) == MISSING
    for call in (sqs.delete_queue, sqs.purge_queue, sqs.list_queue_tags, sqs.get_queue_attributes):
        assert code(call, QueueUrl=url) == MISSING
    sqs.create_queue(QueueName=name)
    assert "Tags" not in sqs.list_queue_tags(QueueUrl=url)


def test_messages_follow_a_queue_that_is_changed_or_created_again(sqs, name, url):
    body = "x" * 2_000
    sqs.send_message(QueueUrl=url, MessageBody=body)
    sqs.set_queue_attributes(QueueUrl=url, Attributes={"MaximumMessageSize": "1024"})
    with pytest.raises(sqs.exceptions.ClientError, match="shorter than 1024"):
        sqs.send_message(QueueUrl=url, MessageBody=body)
    sqs.delete_queue(QueueUrl=url)
    with pytest.raises(sqs.exceptions.QueueDoesNotExist):
        sqs.receive_message(QueueUrl=url)
    sqs.create_queue(QueueName=name)
    sqs.send_message(QueueUrl=url, MessageBody=body)
    assert len(sqs.receive_message(QueueUrl=url, MaxNumberOfMessages=10)["Messages"]) == 1


def test_listing_pages_by_name(sqs, name):
    assert "QueueUrls" not in sqs.list_queues(QueueNamePrefix=name)
    urls = sorted(sqs.create_queue(QueueName=name + suffix)["QueueUrl"] for suffix in "cab")
    pages = sqs.get_paginator("list_queues").paginate(QueueNamePrefix=name, PaginationConfig={"PageSize": 2})
    assert [page["QueueUrls"] for page in pages] == [urls[:2], urls[2:]]
    assert code(sqs.list_queues, NextToken="?") == code(sqs.list_queues, MaxResults=0) == "InvalidParameterValue"


def test_concurrent_tagging_loses_no_tag(sqs, name):
    url = sqs.create_queue(QueueName=name, tags={"empty": "", "old": "1"})["QueueUrl"]
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda key: sqs.tag_queue(QueueUrl=url, Tags={key: "v"}), "abcdefgh"))
    sqs.untag_queue(QueueUrl=url, TagKeys=["old", "unknown"])
    assert sqs.list_queue_tags(QueueUrl=url)["Tags"] == dict.fromkeys("abcdefgh", "v") | {"empty": ""}


def test_fifty_tags_of_the_longest_kind_fit(sqs, url):
    sqs.tag_queue(QueueUrl=url, Tags={f"{number:0128}": "v" * 256 for number in range(50)})
    assert code(sqs.tag_queue, QueueUrl=url, Tags={"more": ""}) == "InvalidParameterValue"
    assert len(sqs.list_queue_tags(QueueUrl=url)["Tags"]) == 50


def test_permissions_edit_the_policy(sqs, url):
    grant = {"QueueUrl": url, "Label": "senders", "AWSAccountIds": ["111111111111"]}
    sqs.add_permission(**grant, Actions=["SendMessage"])
    (statement,) = json.loads(attributes(sqs, url)["Policy"])["Statement"]
    assert (statement["Sid"], statement["Action"]) == ("senders", "SQS:SendMessage")
    assert code(sqs.add_permission, **grant, Actions=["*"]) == "InvalidParameterValue"
    sqs.remove_permission(QueueUrl=url, Label="senders")
    assert "Policy" not in attributes(sqs, url)
    assert code(sqs.remove_permission, QueueUrl=url, Label="senders") == "InvalidParameterValue"


def test_a_redrive_policy_is_compared_by_meaning(sqs, name, url):
    policy = {"deadLetterTargetArn": attributes(sqs, url)["QueueArn"], "maxReceiveCount": 3}

    def create(count):
        text = json.dumps(policy | {"maxReceiveCount": count})
        return sqs.create_queue(QueueName=f"{name}-source", Attributes={"RedrivePolicy": text})["QueueUrl"]

    source = create("3")
    assert create(3) == source
    assert code(create, count=4) == "QueueAlreadyExists"
    assert json.loads(attributes(sqs, source)["RedrivePolicy"]) == policy
    sqs.set_queue_attributes(QueueUrl=source, Attributes={"RedrivePolicy": ""})
    assert "RedrivePolicy" not in attributes(sqs, source)


def test_policies_read_back_as_compact_json_with_the_given_arn(broker, sqs, name, url):
    arn = f"arn:aws:sqs:eu-west-1:000000000000:{name}"
    given = {
        "RedrivePolicy": json.dumps({"maxReceiveCount": "4", "deadLetterTargetArn": arn}, indent=2),
        "RedriveAllowPolicy": json.dumps({"sourceQueueArns": [arn], "redrivePermission": "byQueue"}),
    }
    source = sqs.create_queue(QueueName=f"{name}-source", Attributes=given)["QueueUrl"]
    assert attributes(sqs, source, *given) == {
        "RedrivePolicy": f'{{"deadLetterTargetArn":"{arn}","maxReceiveCount":4}}',
        "RedriveAllowPolicy": f'{{"redrivePermission":"byQueue","sourceQueueArns":["{arn}"]}}',
    }
    with broker.native() as client:
        client.queue(f"{name}-source").change(max_deliveries=9)
    assert attributes(sqs, source)["RedrivePolicy"].endswith(f':{name}","maxReceiveCount":9}}')


def test_a_queue_that_is_its_own_dead_letter_queue_keeps_its_messages(sqs, url):
    policy = {"deadLetterTargetArn": attributes(sqs, url)["QueueArn"], "maxReceiveCount": 1}
    sqs.set_queue_attributes(QueueUrl=url, Attributes={"RedrivePolicy": json.dumps(policy)})
    assert json.loads(attributes(sqs, url)["RedrivePolicy"]) == policy
    sqs.send_message(QueueUrl=url, MessageBody="x")
    for _ in range(3):
        assert sqs.receive_message(QueueUrl=url, VisibilityTimeout=0)["Messages"][0]["Body"] == "x"


@pytest.mark.parametrize(
    "given",
    [
        {"SqsManagedSseEnabled": "true"},
        {"KmsMasterKeyId": "alias/key"},
        {"Policy": '{"Statement": [{"Effect": "Allow"}, {"Effect": "Deny", "Principal": "*"}]}'},
        {"Policy": '{"Statement": {"Effect": "Deny"}}'},
    ],
)
def test_encryption_and_deny_are_refused(sqs, sns, name, url, given):
    assert code(sqs.create_queue, QueueName=f"{name}-new", Attributes=given) == "InvalidAttributeValue"
    assert code(sqs.set_queue_attributes, QueueUrl=url, Attributes=given) == "InvalidAttributeValue"
    assert code(sns.create_topic, Name=name, Attributes=given) == "InvalidParameter"
    ((attribute, value),) = given.items()
    change = {"TopicArn": sns.create_topic(Name=name)["TopicArn"], "AttributeName": attribute}
    assert code(sns.set_topic_attributes, **change, AttributeValue=value) == "InvalidParameter"


def test_encryption_that_an_earlier_release_stored_is_not_reported(broker, sqs, name, url):
    with broker.native() as client:
        client.change(name, attributes={"sqs.SqsManagedSseEnabled": "true", "sqs.KmsMasterKeyId": "alias/key"})
    assert attributes(sqs, url, "SqsManagedSseEnabled", "KmsMasterKeyId") == {"SqsManagedSseEnabled": "false"}


def test_a_native_queue_is_counted_configured_and_purged(broker, sqs, name):
    def counts():
        found = attributes(sqs, name)
        return [int(found[f"ApproximateNumberOfMessages{kind}"]) for kind in ("", "NotVisible", "Delayed")]

    with broker.native() as client:
        client.topic(f"{name}-topic")
        assert code(sqs.create_queue, QueueName=f"{name}-topic") == "QueueAlreadyExists"
        assert code(sqs.list_queue_tags, QueueUrl=f"{name}-topic") == MISSING
        queue = client.queue(name, attributes={"other": 1, "sqs.MaximumMessageSize": "large"})
        queue.publish_many([b"a", b"b", b"c"])
        for _ in range(3):
            queue.publish(b"later", delay_s=600)
        with queue.consume(prefetch=1) as consumer:
            next(iter(consumer))
            assert counts() == [2, 1, 3]
            sqs.purge_queue(QueueUrl=name)
            assert counts() == [0, 0, 0]
        assert attributes(sqs, name)["MaximumMessageSize"] == "1048576"
        sqs.set_queue_attributes(QueueUrl=name, Attributes={"MessageRetentionPeriod": "60"})
        settings = queue.describe().settings
        assert (settings["max_age_ms"], settings["attributes"]["other"]) == (60_000, 1)


@pytest.mark.verify
def test_administration_survives_the_loss_of_each_node(cluster, name):
    clients = [node.client(retries=None) for node in cluster.nodes]
    url = clients[0].create_queue(QueueName=name, Attributes={"DelaySeconds": "7"})["QueueUrl"]
    for number, node in enumerate(cluster.nodes):
        node.kill()
        writer, reader = clients[number - 1], clients[number - 2]
        writer.tag_queue(QueueUrl=url, Tags={str(number): "v"})
        writer.create_queue(QueueName=f"{name}-{number}")
        assert len(reader.list_queue_tags(QueueUrl=url)["Tags"]) == number + 1
        assert len(reader.list_queues(QueueNamePrefix=name)["QueueUrls"]) == number + 2
        assert attributes(reader, url)["DelaySeconds"] == "7"
        node.start()
