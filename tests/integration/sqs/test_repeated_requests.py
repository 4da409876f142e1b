"""Deployment tools repeat their requests. Neither a repeated nor a refused one changes anything."""

import json

import pytest

from tests.integration.sqs.sns_helpers import bodies, code, subscribed

POLICY = '{"Version":"2012-10-17","Statement":{"Sid":"\u00e9<&>","Effect":"Allow","Action":["*"]}}'
TAGS = {"team.name": " a+b/\u00e9 ", "empty": "", "Empty": "007"}


def queue_state(sqs, url):
    found = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["All"])["Attributes"]
    return found, sqs.list_queue_tags(QueueUrl=url).get("Tags")


def topic_state(sns, arn):
    tags = sns.list_tags_for_resource(ResourceArn=arn)["Tags"]
    return sns.get_topic_attributes(TopicArn=arn)["Attributes"], {each["Key"]: each["Value"] for each in tags}


@pytest.mark.parametrize(
    "given",
    [
        {"VisibilityTimeout": "0", "MaximumMessageSize": "262144", "Policy": POLICY},
        {"SqsManagedSseEnabled": "false", "KmsDataKeyReusePeriodSeconds": "60", "MessageRetentionPeriod": "600"},
        dict.fromkeys(("Policy", "RedrivePolicy", "KmsMasterKeyId", "KmsDataKeyReusePeriodSeconds"), ""),
    ],
)
def test_a_queue_is_modified_only_by_a_new_value(broker, sqs, name, given):
    url = sqs.create_queue(QueueName=name, Attributes=given, tags=TAGS)["QueueUrl"]
    sqs.send_message(QueueUrl=url, MessageBody="kept")
    with broker.native() as client:  # instead of waiting for the next second
        stored = client.describe(name).settings["attributes"]
        client.change(name, attributes=stored | {"sqs.LastModifiedTimestamp": "1"})
    before = found, tags = queue_state(sqs, url)
    assert ({key: found.get(key, "") for key in given}, tags) == (given, TAGS)

    sqs.create_queue(QueueName=name, Attributes=given, tags=TAGS)
    sqs.set_queue_attributes(QueueUrl=url, Attributes=given | {"ReceiveMessageWaitTimeSeconds": "0"})
    sqs.tag_queue(QueueUrl=url, Tags=TAGS)
    missing = json.dumps({"deadLetterTargetArn": found["QueueArn"] + "-missing", "maxReceiveCount": 1})
    assert code(sqs.set_queue_attributes, QueueUrl=url, Attributes={"DelaySeconds": "1", "RedrivePolicy": missing})
    assert code(sqs.create_queue, QueueName=name, Attributes={"DelaySeconds": "1"}, tags={"new": ""})
    assert code(sqs.tag_queue, QueueUrl=url, Tags={"new": "", "long": "x" * 257})
    assert queue_state(sqs, url) == before
    assert bodies(sqs, url) == ["kept"]

    sqs.set_queue_attributes(QueueUrl=url, Attributes={"DelaySeconds": "1"})
    assert queue_state(sqs, url)[0]["LastModifiedTimestamp"] != "1"


@pytest.mark.parametrize(
    "given",
    [
        {"DisplayName": " a ", "Policy": POLICY, "SQSSuccessFeedbackSampleRate": "0", "SignatureVersion": "2"},
        dict.fromkeys(("DisplayName", "Policy", "DeliveryPolicy", "KmsMasterKeyId", "ArchivePolicy"), ""),
    ],
)
def test_creating_a_topic_again_changes_nothing(sns, sqs, name, given):
    request = {"Name": name, "Attributes": given, "Tags": [{"Key": key, "Value": TAGS[key]} for key in TAGS]}
    arn = sns.create_topic(**request)["TopicArn"]
    subscribed(sns, sqs, arn, name)
    before = found, tags = topic_state(sns, arn)
    assert tags == TAGS
    assert all(found[key] == value for key, value in given.items() if value)

    sns.create_topic(**request)
    sns.create_topic(Name=name)
    sns.remove_permission(TopicArn=arn, Label="missing")
    assert code(sns.create_topic, Name=name, Attributes={"TracingConfig": "Active", "DisplayName": "b"})
    assert code(sns.create_topic, Name=name, Tags=[{"Key": "new", "Value": ""}])
    assert topic_state(sns, arn) == before


def test_subscribing_again_changes_nothing(sns, sqs, name):
    topic = sns.create_topic(Name=name)["TopicArn"]
    given = {
        "RawMessageDelivery": "true",
        "FilterPolicy": '{"a": {"b": [1.50]}}',
        "FilterPolicyScope": "MessageBody",
        "RedrivePolicy": json.dumps({"deadLetterTargetArn": f"arn:aws:sqs:us-east-1:123456789012:{name}-dead"}),
    }
    _, arn = subscribed(sns, sqs, topic, name, **given)
    before = sns.get_subscription_attributes(SubscriptionArn=arn)["Attributes"]
    assert given.items() <= before.items()

    assert subscribed(sns, sqs, topic, name, **given)[1] == subscribed(sns, sqs, topic, name)[1] == arn
    assert code(lambda: subscribed(sns, sqs, topic, name, RawMessageDelivery="false", FilterPolicy="{}"))
    assert sns.get_subscription_attributes(SubscriptionArn=arn)["Attributes"] == before


def test_adding_a_permission_again_keeps_the_order_of_statements(sns, sqs, name):
    url, arn = sqs.create_queue(QueueName=name)["QueueUrl"], sns.create_topic(Name=name)["TopicArn"]
    states = []
    for label in "aba":
        sqs.add_permission(QueueUrl=url, Label=label, AWSAccountIds=["1" * 12], Actions=["SendMessage"])
        sns.add_permission(TopicArn=arn, Label=label, AWSAccountId=["1" * 12], ActionName=["Publish"])
        states.append((queue_state(sqs, url), topic_state(sns, arn)))
    assert states[1] == states[2]
