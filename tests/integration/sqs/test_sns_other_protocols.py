"""No route into an SNS topic bypasses its subscriptions' filter policies and envelopes."""

import pika
import pytest

import plait
from tests.integration.amqp.broker import wait_until
from tests.integration.sqs.sns_helpers import bodies, code, subscribed

RAW = {"RawMessageDelivery": "true"}
FILTERED = RAW | {"FilterPolicy": '{"kind": ["paid"]}'}


def allow_everything(sns, arn):
    for attribute, value in (RAW | {"FilterPolicy": "{ }"}).items():
        sns.set_subscription_attributes(SubscriptionArn=arn, AttributeName=attribute, AttributeValue=value)


@pytest.mark.parametrize("attributes", [{}, FILTERED], ids=["envelope", "filter"])
def test_a_publish_that_would_bypass_a_subscription_is_refused(broker, sns, sqs, name, attributes):
    topic = sns.create_topic(Name=name)["TopicArn"]
    raw, _ = subscribed(sns, sqs, topic, f"{name}-raw", **RAW)
    with broker.native() as client:
        exchange = client.exchange(name)
        exchange.publish("before")
        strict, arn = subscribed(sns, sqs, topic, name, **attributes)
        with pytest.raises(plait.BadRequest, match=f"the SNS topic {name} has a subscription"):
            exchange.publish("refused")
        with pika.BlockingConnection(pika.URLParameters(f"amqp://{broker.ready['amqp']}/")) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            with pytest.raises(pika.exceptions.ChannelClosedByBroker, match="the SNS topic"):
                channel.basic_publish(name, "", b"refused")
        allow_everything(sns, arn)
        exchange.publish("after")
    assert bodies(sqs, raw) == ["before", "after"]
    assert bodies(sqs, strict) == ["after"]


def test_a_binding_from_another_topic_does_not_bypass_a_filter(broker, sns, sqs, name):
    front = sns.create_topic(Name=f"{name}-front")["TopicArn"]
    url, _ = subscribed(sns, sqs, sns.create_topic(Name=name)["TopicArn"], name, **FILTERED)
    with broker.native() as client:
        exchange = client.exchange(f"{name}-front")
        exchange.bind(client.exchange(name))
        with pytest.raises(plait.BadRequest, match=f"the SNS topic {name} has a subscription"):
            exchange.publish("refused")
    assert code(sns.publish, TopicArn=front, Message="refused") == "InvalidParameter"
    assert bodies(sqs, url) == []


def test_a_dead_letter_waits_instead_of_bypassing_a_filter(broker, sns, sqs, name):
    url, arn = subscribed(sns, sqs, sns.create_topic(Name=name)["TopicArn"], name, **FILTERED)
    with broker.native() as client:
        source = client.queue(f"{name}-source", dead_letter_exchange=name)
        source.publish("failed")
        (message,) = source.receive()
        message.reject()
        wait_until(
            lambda: "the SNS topic" in source.describe().details["partitions_detail"][0]["dead_letters_problem"]
        )
    assert bodies(sqs, url) == []
    allow_everything(sns, arn)
    assert wait_until(lambda: bodies(sqs, url)) == ["failed"]
