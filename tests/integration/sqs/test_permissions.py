"""Sends every SQS and SNS action as users with each right, and checks which are refused."""

import json
from contextlib import ExitStack

import pytest
from botocore import xform_name

from gateways.sqs.handlers import HANDLERS
from tests.integration.auth.logins import ADMIN, password_flags
from tests.integration.sqs.auth_helpers import client_of, code_of, new_user
from tests.integration.sqs.broker import running_broker

RIGHTS = ("read", "write", "configure")
DENIED = ("AccessDenied", "AuthorizationError")
SQS_ALLOWED_BY = {
    RIGHTS: "GetQueueUrl GetQueueAttributes ListQueueTags ListDeadLetterSourceQueues CreateQueue",
    ("write",): "SendMessage SendMessageBatch",
    ("read",): "ReceiveMessage ChangeMessageVisibility ChangeMessageVisibilityBatch DeleteMessage "
    "DeleteMessageBatch PurgeQueue ListMessageMoveTasks CancelMessageMoveTask",
    (): "StartMessageMoveTask",
    ("configure",): "SetQueueAttributes TagQueue UntagQueue AddPermission RemovePermission DeleteQueue",
}
"""Actions by the single rights that allow them. CreateQueue is for an existing queue. Deletions come last."""
SNS_ALLOWED_BY = {
    RIGHTS: "GetTopicAttributes ListTagsForResource",
    ("write",): "Publish PublishBatch",
    ("read",): "ListSubscriptionsByTopic GetSubscriptionAttributes",
    (): "Subscribe SetSubscriptionAttributes Unsubscribe",
    ("configure",): "CreateTopic SetTopicAttributes TagResource UntagResource AddPermission RemovePermission "
    "DeleteTopic",
}
FILTERED = {"sqs": {"ListQueues"}, "sns": {"ListTopics", "ListSubscriptions"}}


@pytest.fixture(scope="module")
def clients(tmp_path_factory):
    """By service and user. The user "other" has every right, but on other names."""
    folder = tmp_path_factory.mktemp("sqs-permissions")
    with running_broker(folder, *password_flags(folder)) as node, ExitStack() as stack:
        with node.native(**ADMIN) as admin:
            keys = {right: new_user(admin, **{right: "secret*"}) for right in RIGHTS}
            keys["other"] = new_user(admin, **dict.fromkeys(RIGHTS, "other*"))
            keys["all"] = new_user(admin, **dict.fromkeys(RIGHTS, "secret*"))
        yield {
            service: {user: stack.enter_context(client_of(node, key, service)) for user, key in keys.items()}
            for service in HANDLERS
        }
    assert "Traceback" not in node.log.read_text()


def create_queue(sqs, name, **attributes):
    url = sqs.create_queue(QueueName=name, Attributes=attributes)["QueueUrl"]
    return url, sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]


def check_actions(service, users, allowed_by, values, overrides):
    """Call each action with those of `values` that it takes, and its `overrides`."""
    allowed = {action: rights for rights, actions in allowed_by.items() for action in actions.split()}
    assert HANDLERS[service].keys() == allowed.keys() | FILTERED[service], "classify each new action here"
    model = users["all"].meta.service_model
    wrong = []
    for action in FILTERED[service]:
        listed = {user: repr(getattr(users[user], xform_name(action))()) for user in ("all", "other")}
        assert "secret" in listed["all"]
        assert "secret" not in listed["other"]
    for action, rights in allowed.items():
        members = model.operation_model(action).input_shape.members
        parameters = {name: values[name] for name in members if name in values} | overrides.get(action, {})
        for user in ("other", *RIGHTS, "all"):
            if is_denied(getattr(users[user], xform_name(action)), parameters) == (user in (*rights, "all")):
                wrong.append((action, user))
    assert not wrong


def is_denied(call, parameters):
    responses = []
    code = code_of(lambda: responses.append(call(**parameters)))
    failed = [entry["Code"] for response in responses for entry in response.get("Failed", [])]
    return any(each in DENIED for each in (code, *failed))


@pytest.mark.verify
def test_every_sqs_action_is_guarded(clients):
    sqs = clients["sqs"]["all"]
    url, arn = create_queue(sqs, "secret")
    create_queue(
        sqs, "secret-source", RedrivePolicy=json.dumps({"deadLetterTargetArn": arn, "maxReceiveCount": 1})
    )
    task = sqs.start_message_move_task(SourceArn=arn)["TaskHandle"]
    sqs.send_message(QueueUrl=url, MessageBody="m")
    receipt = sqs.receive_message(QueueUrl=url, WaitTimeSeconds=20)["Messages"][0]["ReceiptHandle"]
    values = {"QueueName": "secret", "QueueUrl": url, "SourceArn": arn, "TaskHandle": task, "MessageBody": "m"}
    values |= {"ReceiptHandle": receipt, "VisibilityTimeout": 60, "Tags": {"a": "b"}, "TagKeys": ["a"]}
    values |= {"Label": "label", "AWSAccountIds": ["123456789012"], "Actions": ["SendMessage"]}
    entry = {"Id": "1", "ReceiptHandle": receipt}
    overrides = {
        "SendMessageBatch": {"Entries": [{"Id": "1", "MessageBody": "m"}]},
        "DeleteMessageBatch": {"Entries": [entry]},
        "ChangeMessageVisibilityBatch": {"Entries": [entry | {"VisibilityTimeout": 60}]},
        "SetQueueAttributes": {"Attributes": {"VisibilityTimeout": "40"}},
    }
    check_actions("sqs", clients["sqs"], SQS_ALLOWED_BY, values, overrides)


def test_every_sns_action_is_guarded(clients):
    sns = clients["sns"]["all"]
    _, queue = create_queue(clients["sqs"]["all"], "secret-subscriber")
    topic = sns.create_topic(Name="secret-topic")["TopicArn"]
    subscription = sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=queue)["SubscriptionArn"]
    values = {"Name": "secret-topic", "TopicArn": topic, "ResourceArn": topic, "SubscriptionArn": subscription}
    values |= {"Protocol": "sqs", "Endpoint": queue, "Message": "m", "TagKeys": ["a"]}
    values |= {"Label": "label", "AWSAccountId": ["123456789012"], "ActionName": ["Publish"]}
    overrides = {
        "PublishBatch": {"PublishBatchRequestEntries": [{"Id": "1", "Message": "m"}]},
        "SetTopicAttributes": {"AttributeName": "DisplayName", "AttributeValue": "name"},
        "SetSubscriptionAttributes": {"AttributeName": "RawMessageDelivery", "AttributeValue": "true"},
        "TagResource": {"Tags": [{"Key": "a", "Value": "b"}]},
    }
    check_actions("sns", clients["sns"], SNS_ALLOWED_BY, values, overrides)
