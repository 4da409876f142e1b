"""SNS topics that fan out to SQS queues, through boto3."""

import json
from contextlib import closing
from urllib.request import ProxyHandler, build_opener

import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

from tests.integration.auth.logins import ADMIN, password_flags
from tests.integration.sqs.auth_helpers import client_of, new_user
from tests.integration.sqs.broker import running_broker
from tests.integration.sqs.messages_helpers import send_trace_header
from tests.integration.sqs.protocols_helpers import metric
from tests.integration.sqs.redrive_helpers import wait_for
from tests.integration.sqs.sns_helpers import bodies, code, received, subscribed

FIFO = {"FifoTopic": "true", "ContentBasedDeduplication": "true"}


def text(value):
    return {"DataType": "String", "StringValue": value}


def test_envelope_and_raw_delivery(sns, sqs, name):
    send_trace_header(sns, "Root=1")
    topic = sns.create_topic(Name=name)["TopicArn"]
    wrapped, _ = subscribed(sns, sqs, topic, name)
    raw, raw_arn = subscribed(sns, sqs, topic, f"{name}-raw", RawMessageDelivery="true")
    attributes = {"a": text("é"), "b": {"DataType": "Binary", "BinaryValue": b"\0"}}
    sent = sns.publish(TopicArn=topic, Message="<hé>\r\n", Subject="Hi", MessageAttributes=attributes)

    [message] = received(sqs, raw)
    assert (message["Body"], message["MessageAttributes"]) == ("<hé>\r\n", attributes)
    [message] = received(sqs, wrapped)
    assert "MessageAttributes" not in message
    assert message["MessageId"] != sent["MessageId"]
    assert message["Attributes"]["AWSTraceHeader"] == "Root=1"
    envelope = json.loads(message["Body"])
    assert envelope.pop("Timestamp").endswith("Z")
    build_opener(ProxyHandler({})).open(envelope.pop("UnsubscribeURL"), timeout=10).close()
    assert envelope == {
        "Type": "Notification",
        "MessageId": sent["MessageId"],
        "TopicArn": topic,
        "Subject": "Hi",
        "SignatureVersion": "1",
        "Signature": "dW5zaWduZWQ=",
        "SigningCertURL": "https://sns.us-east-1.amazonaws.com/SimpleNotificationService-unsigned.pem",
        "Message": "<hé>\r\n",
        "MessageAttributes": {"a": {"Type": "String", "Value": "é"}, "b": {"Type": "Binary", "Value": "AA=="}},
    }
    listed = sns.list_subscriptions_by_topic(TopicArn=topic)["Subscriptions"]
    assert [each["SubscriptionArn"] for each in listed] == [raw_arn]

    sns.publish(TopicArn=topic, MessageStructure="json", Message='{"default": "d", "sqs": "s"}')
    assert (bodies(sqs, raw), bodies(sqs, wrapped)) == (["s"], [])


def test_an_envelope_has_only_a_signature_version_that_parsers_accept(sns, sqs, name):
    topic = sns.create_topic(Name=name, Attributes={"SignatureVersion": "2"})["TopicArn"]
    url, _ = subscribed(sns, sqs, topic, name)
    with pytest.raises(ClientError, match="Please use either 1 or 2"):
        sns.set_topic_attributes(TopicArn=topic, AttributeName="SignatureVersion", AttributeValue="3")
    sns.publish(TopicArn=topic, Message="paid")
    assert [json.loads(body)["SignatureVersion"] for body in bodies(sqs, url)] == ["2"]


def test_filter_policies_and_batches(sns, sqs, name):
    topic = sns.create_topic(Name=name)["TopicArn"]
    red, arn = subscribed(sns, sqs, topic, name, RawMessageDelivery="true", FilterPolicy='{"colour": ["red"]}')
    on_body = {"FilterPolicyScope": "MessageBody", "FilterPolicy": '{"a": {"n": [{"numeric": [">", 5]}]}}'}
    large, _ = subscribed(sns, sqs, topic, f"{name}-2", RawMessageDelivery="true", **on_body)
    entries = [
        {"Id": "red", "Message": "not JSON", "MessageAttributes": {"colour": text("red")}},
        {"Id": "large", "Message": '{"a": {"n": 6}}', "MessageAttributes": {"colour": text("blue")}},
        {"Id": "neither", "Message": '{"a": {"n": 5}}'},
    ]
    invalid = [*entries, {"Id": "empty", "Message": ""}]
    assert code(sns.publish_batch, TopicArn=topic, PublishBatchRequestEntries=invalid) == "InvalidParameter"
    result = sns.publish_batch(TopicArn=topic, PublishBatchRequestEntries=entries)
    assert [each["Id"] for each in result["Successful"]] == ["red", "large", "neither"]
    assert result["Failed"] == []
    assert (bodies(sqs, red), bodies(sqs, large)) == (["not JSON"], ['{"a": {"n": 6}}'])

    change = {"SubscriptionArn": arn, "AttributeName": "FilterPolicy"}
    assert (
        code(sns.set_subscription_attributes, **change, AttributeValue='{"a": {"b": [1]}}') == "InvalidParameter"
    )
    sns.set_subscription_attributes(**change, AttributeValue="{}")
    assert "FilterPolicy" not in sns.get_subscription_attributes(SubscriptionArn=arn)["Attributes"]
    sns.publish(TopicArn=topic, Message="any")
    assert bodies(sqs, red) == ["any"]


def test_fifo_topic_orders_and_deduplicates(sns, sqs, name):
    topic = sns.create_topic(Name=f"{name}.fifo", Attributes=FIFO)["TopicArn"]
    ordered, _ = subscribed(sns, sqs, topic, f"{name}.fifo")
    standard, _ = subscribed(sns, sqs, topic, name, RawMessageDelivery="true")
    numbers = [sns.publish(TopicArn=topic, Message=each, MessageGroupId="g")["SequenceNumber"] for each in "abac"]
    assert numbers == sorted(set(numbers))
    messages = received(sqs, ordered)
    assert [json.loads(each["Body"])["Message"] for each in messages] == ["a", "b", "c"]
    assert {each["Attributes"]["MessageGroupId"] for each in messages} == {"g"}
    messages = received(sqs, standard)
    assert [each["Body"] for each in messages] == ["a", "b", "c"]
    assert messages[0]["Attributes"].keys().isdisjoint(("MessageGroupId", "MessageDeduplicationId"))
    assert code(sns.publish, TopicArn=topic, Message="no group") == "InvalidParameter"


@pytest.mark.parametrize(("scope", "expected"), [("Topic", ["a"]), ("MessageGroup", ["a", "b"])])
def test_fifo_topic_deduplicates_in_its_own_scope(sns, sqs, name, scope, expected):
    topic = sns.create_topic(Name=f"{name}.fifo", Attributes=FIFO | {"FifoThroughputScope": scope})["TopicArn"]
    url, _ = subscribed(sns, sqs, topic, f"{name}.fifo", RawMessageDelivery="true")
    sqs.set_queue_attributes(QueueUrl=url, Attributes={"DeduplicationScope": "messageGroup"})
    for group in "aab":
        sns.publish(TopicArn=topic, Message=group, MessageGroupId=group, MessageDeduplicationId="same")
    assert bodies(sqs, url) == expected


@pytest.mark.parametrize("mode", ["legacy", "standard"])
def test_sdk_retries_a_throttled_publish(broker, sns, sqs, name, mode):
    with broker.native() as client:
        client.queue(name, max_backlog_records=1, overflow="refuse")
    topic = sns.create_topic(Name=name)["TopicArn"]
    url, _ = subscribed(sns, sqs, topic, name, RawMessageDelivery="true")
    sns.publish(TopicArn=topic, Message="first")
    errors = []

    def make_room(response, **_):
        if error := response[1].get("Error"):
            errors.append((error["Code"], error["Type"]))
            sqs.purge_queue(QueueUrl=url)

    with closing(broker.client("sns", config=Config(retries={"mode": mode}, proxies={}))) as retrying:
        retrying.meta.events.register("needs-retry", make_room)
        retrying.publish(TopicArn=topic, Message="second")
    assert (set(errors), bodies(sqs, url)) == ({("Throttling", "Receiver")}, ["second"])


def test_attributes_read_back_as_aws_returns_them(sns, name):
    given = {"Policy": '{"Version": "2012-10-17", "Statement": []}'}
    topic = sns.create_topic(Name=name, Attributes=given)["TopicArn"]
    assert sns.create_topic(Name=name, Attributes=given)["TopicArn"] == topic
    assert sns.get_topic_attributes(TopicArn=topic)["Attributes"]["Policy"] == given["Policy"].replace(" ", "")

    endpoint, scope = f"arn:aws:sqs:eu-west-1:000000000000:{name}", {"FilterPolicyScope": "MessageBody"}
    arn = sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=endpoint, Attributes=scope)["SubscriptionArn"]
    assert sns.list_subscriptions_by_topic(TopicArn=topic)["Subscriptions"][0]["Endpoint"] == endpoint
    assert "FilterPolicyScope" not in sns.get_subscription_attributes(SubscriptionArn=arn)["Attributes"]
    sns.set_subscription_attributes(SubscriptionArn=arn, AttributeName="FilterPolicy", AttributeValue='{"a": [1]}')
    expected = scope | {"Endpoint": endpoint, "FilterPolicy": '{"a": [1]}'}
    assert expected.items() <= sns.get_subscription_attributes(SubscriptionArn=arn)["Attributes"].items()


def test_subscription_may_come_before_its_queues(sns, sqs, name):
    topic = sns.create_topic(Name=name)["TopicArn"]
    attributes = {"RawMessageDelivery": "true", "RedrivePolicy": redrive_to(f"{name}-dead")}
    sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=topic.replace(":sns:", ":sqs:"), Attributes=attributes)
    for queue in f"{name}-dead", name:
        url = sqs.create_queue(QueueName=queue)["QueueUrl"]
        sns.publish(TopicArn=topic, Message=queue)
        assert bodies(sqs, url) == [queue]


def test_topic_lifecycle_and_tags(sns, sqs, name):
    topic = sns.create_topic(Name=name, Tags=[{"Key": "a", "Value": "1"}])["TopicArn"]
    sns.set_topic_attributes(TopicArn=topic, AttributeName="DisplayName", AttributeValue="Orders")
    assert sns.create_topic(Name=name)["TopicArn"] == topic
    assert code(sns.create_topic, Name=name, Attributes={"DisplayName": "Other"}) == "InvalidParameter"
    assert {"TopicArn": topic} in sns.list_topics()["Topics"]
    sns.tag_resource(ResourceArn=topic, Tags=[{"Key": "b", "Value": ""}])
    sns.untag_resource(ResourceArn=topic, TagKeys=["a"])
    assert sns.list_tags_for_resource(ResourceArn=topic)["Tags"] == [{"Key": "b", "Value": ""}]

    url, arn = subscribed(sns, sqs, topic, name)
    assert subscribed(sns, sqs, topic, name) == (url, arn)
    attributes = sns.get_topic_attributes(TopicArn=topic)["Attributes"]
    assert (attributes["DisplayName"], attributes["SubscriptionsConfirmed"]) == ("Orders", "1")
    sqs.delete_queue(QueueUrl=url)
    sns.unsubscribe(SubscriptionArn=arn)
    assert code(sns.get_subscription_attributes, SubscriptionArn=arn) == "NotFound"

    sns.delete_topic(TopicArn=topic)
    sns.delete_topic(TopicArn=topic)
    assert code(sns.publish, TopicArn=topic, Message="m") == "NotFound"
    sns.create_topic(Name=name)
    assert sns.list_tags_for_resource(ResourceArn=topic)["Tags"] == []


def redrive_to(queue):
    return json.dumps({"deadLetterTargetArn": f"arn:aws:sqs:us-east-1:123456789012:{queue}"})


def test_subscription_outlives_its_queue(broker, sns, sqs, name):
    def counts():
        outcomes = "dropped", "dead-lettered"
        return [metric(broker, f'sqs_undeliverable_total{{outcome="{each}"}}') for each in outcomes]

    topic, dead = sns.create_topic(Name=name)["TopicArn"], sqs.create_queue(QueueName=f"{name}-dead")["QueueUrl"]
    url, arn = subscribed(sns, sqs, topic, name, RawMessageDelivery="true")
    dropped, dead_lettered = counts()
    sqs.delete_queue(QueueUrl=url)
    sns.publish(TopicArn=topic, Message="dropped")
    change = {"SubscriptionArn": arn, "AttributeName": "RedrivePolicy"}
    for bad in (redrive_to(f"{name}.fifo"), '{"deadLetterTargetArn": 1}'):
        assert code(sns.set_subscription_attributes, **change, AttributeValue=bad) == "InvalidParameter"
    sns.set_subscription_attributes(**change, AttributeValue=redrive_to(f"{name}-dead"))
    sns.publish(TopicArn=topic, Message="dead letter")
    sqs.create_queue(QueueName=name)
    sns.publish(TopicArn=topic, Message="delivered")
    assert (bodies(sqs, url), bodies(sqs, dead)) == (["delivered"], ["dead letter"])
    wait_for(lambda: counts() == [dropped + 1, dead_lettered + 1])  # the metrics page is cached
    assert "dead_letter" not in sns.get_subscription_attributes(SubscriptionArn=arn)["Attributes"]


def test_invalid_requests_change_nothing(sns, sqs, name):
    topic = sns.create_topic(Name=name)["TopicArn"]
    url, _ = subscribed(sns, sqs, topic, name)
    arn = topic.replace(":sns:", ":sqs:")
    sqs.create_queue(QueueName=f"{name}.fifo", Attributes={"FifoQueue": "true"})
    for call, params in [
        (sns.subscribe, {"Protocol": "email", "Endpoint": "kim@example.com"}),
        (sns.subscribe, {"Protocol": "sqs", "Endpoint": arn.replace(name, "plait.internal")}),
        (sns.subscribe, {"Protocol": "sqs", "Endpoint": f"{arn}.fifo"}),
        (sns.subscribe, {"Protocol": "sqs", "Endpoint": arn, "Attributes": {"RawMessageDelivery": "true"}}),
        (sns.set_topic_attributes, {"AttributeName": "ArchivePolicy", "AttributeValue": '{"a": 1}'}),
        (sns.publish, {"Message": "x" * 262_145}),
        (sns.publish, {"Message": "m", "MessageDeduplicationId": "d"}),
        (sns.publish, {"Message": "{}", "MessageStructure": "json"}),
    ]:
        assert code(call, TopicArn=topic, **params) == "InvalidParameter", params
    number = {"n": {"DataType": "Number", "StringValue": "x"}}
    assert code(sns.publish, TopicArn=topic, Message="m", MessageAttributes=number) == "ParameterValueInvalid"
    assert code(sns.tag_resource, ResourceArn=topic, Tags=[{"Key": "a", "Value": "1"}] * 2) == "InvalidParameter"
    assert code(sns.unsubscribe, SubscriptionArn=topic) == "InvalidParameter"
    assert len(sns.list_subscriptions_by_topic(TopicArn=topic)["Subscriptions"]) == 1
    assert bodies(sqs, url) == []


def test_fanout_exchanges_are_topics(broker, sns, sqs, name):
    url, topic = sqs.create_queue(QueueName=name)["QueueUrl"], f"arn:aws:sns:us-east-1:123456789012:{name}"
    with broker.native() as client:
        client.exchange(name, "fanout").bind(name)
        client.exchange(f"{name}-direct", "direct")
        sns.publish(TopicArn=topic, Message="raw")
        assert bodies(sqs, url) == ["raw"]
        assert code(sns.create_topic, Name=f"{name}-direct") == "InvalidParameter"
        sns.delete_topic(TopicArn=f"{topic}-direct")
        assert client.exchange(f"{name}-direct").type == "direct"


@pytest.mark.verify
def test_each_action_needs_its_right(tmp_path):
    with running_broker(tmp_path, *password_flags(tmp_path)) as node, node.native(**ADMIN) as admin:
        key = admin.create_access_key()
        with client_of(node, key, "sns") as sns, client_of(node, key) as sqs:
            topic = sns.create_topic(Name="t")["TopicArn"]
            _, arn = subscribed(sns, sqs, topic, "q")
        raw = {"AttributeName": "RawMessageDelivery", "AttributeValue": "true"}
        actions = {
            "publish": {"TopicArn": topic, "Message": "m"},
            "get_topic_attributes": {"TopicArn": topic},
            "list_subscriptions_by_topic": {"TopicArn": topic},
            "subscribe": {
                "TopicArn": topic,
                "Protocol": "sqs",
                "Endpoint": "arn:aws:sqs:us-east-1:123456789012:q",
            },
            "set_subscription_attributes": {"SubscriptionArn": arn, **raw},
            "unsubscribe": {"SubscriptionArn": arn},
            "tag_resource": {"ResourceArn": topic, "Tags": [{"Key": "a", "Value": "b"}]},
            "create_topic": {"Name": "t"},
            "delete_topic": {"TopicArn": topic},
        }
        with client_of(node, key) as sqs:
            sqs.create_queue(QueueName="dead")
        with client_of(node, new_user(admin, read="*", write="q"), "sns") as sns:
            redrive = {"AttributeName": "RedrivePolicy", "AttributeValue": redrive_to("dead")}
            assert code(sns.set_subscription_attributes, SubscriptionArn=arn, **redrive) == "AuthorizationError"
        describe, listing = "get_topic_attributes", "list_subscriptions_by_topic"
        for rights, allowed in [
            ({"read": "other"}, []),
            ({"write": "*"}, ["publish", describe]),
            ({"read": "*"}, [describe, listing]),
            (
                {"read": "t", "write": "q"},
                [describe, listing, "subscribe", "set_subscription_attributes", "unsubscribe"],
            ),
            ({"configure": "t"}, [describe, "tag_resource", "create_topic", "delete_topic"]),
        ]:
            with client_of(node, new_user(admin, **rights), "sns") as sns:
                for action, params in actions.items():
                    if action in allowed:
                        getattr(sns, action)(**params)
                    else:
                        assert code(getattr(sns, action), **params) == "AuthorizationError", (rights, action)


@pytest.mark.verify
def test_subscriptions_and_messages_survive_a_leader_kill(cluster, name):
    first = cluster.nodes[0]
    with closing(first.client("sns")) as sns, closing(first.client("sqs")) as sqs:
        topic = sns.create_topic(Name=name)["TopicArn"]
        url, _ = subscribed(sns, sqs, topic, name, RawMessageDelivery="true", FilterPolicy='{"a": ["1"]}')
        sns.publish(TopicArn=topic, Message="before", MessageAttributes={"a": text("1")})
    leader = cluster.leader(name)
    leader.kill()
    other = next(node for node in cluster.nodes if node is not leader)
    with closing(other.client("sns", retries=None)) as sns, closing(other.client("sqs", retries=None)) as sqs:
        assert len(sns.list_subscriptions_by_topic(TopicArn=topic)["Subscriptions"]) == 1
        sns.publish(TopicArn=topic, Message="filtered")
        sns.publish(TopicArn=topic, Message="after", MessageAttributes={"a": text("1")})
        assert set(bodies(sqs, url)) == {"before", "after"}


def test_permissions_edit_the_stored_policy(sns, name):
    topic = sns.create_topic(Name=name)["TopicArn"]

    def statements():
        return json.loads(sns.get_topic_attributes(TopicArn=topic)["Attributes"]["Policy"])["Statement"]

    default, grant = statements(), {"TopicArn": topic, "Label": "shop", "AWSAccountId": ["111122223333"]}
    for _ in range(2):
        sns.add_permission(**grant, ActionName=["Publish"])
    assert [(each["Sid"], each["Action"]) for each in statements()[1:]] == [("shop", "SNS:Publish")]
    assert code(sns.add_permission, **grant, ActionName=["Subscribe"]) == "InvalidParameter"
    assert code(sns.add_permission, **grant | {"Label": "new"}, ActionName=["Fly"]) == "InvalidParameter"
    sns.remove_permission(TopicArn=topic, Label="shop")
    assert statements() == default
