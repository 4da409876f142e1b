"""Regions that share their queues, and the options that make Plait as strict as AWS."""

import json
from contextlib import ExitStack, closing
from urllib.request import ProxyHandler, build_opener

import pytest

from tests.integration.sqs.broker import running_broker
from tests.integration.sqs.sns_helpers import bodies, code, subscribed
from tests.integration.sqs.visibility_helpers import attribute, create, policy, receive

HOME, OTHER = "us-east-1", "eu-central-1"


@pytest.fixture(scope="module")
def strict(tmp_path_factory):
    with running_broker(tmp_path_factory.mktemp("sqs-strict"), "--sqs-region", HOME, "--sqs-cooldowns") as node:
        yield node
    assert "Traceback" not in node.log.read_text()


@pytest.fixture
def clients(strict):
    """Return a service's clients for the home region and for another."""
    with ExitStack() as stack:
        yield lambda service: [
            stack.enter_context(closing(strict.client(service, region_name=region))) for region in (HOME, OTHER)
        ]


def test_by_default_regions_share_a_queue_with_a_warning(broker, sqs, name):
    with closing(broker.client(region_name=OTHER)) as other:
        url = create(sqs, name, "job")
        assert create(other, name) == url
        assert bodies(other, url) == ["job"]
        assert attribute(other, url, "QueueArn") == f"arn:aws:sqs:{OTHER}:123456789012:{name}"
    assert broker.log.read_text().count("--sqs-region") == 1


def test_one_name_is_a_separate_queue_in_each_region(strict, clients, name):
    home, other = clients("sqs")
    home_url, other_url = (
        create(home, name, "home"),
        create(other, name, "other", "by name", VisibilityTimeout="5"),
    )
    assert other_url == f"{strict.endpoint}/{OTHER}.123456789012/{name}"
    for client, url, region in (home, home_url, HOME), (other, other_url, OTHER):
        assert client.get_queue_url(QueueName=name)["QueueUrl"] == url
        assert client.list_queues(QueueNamePrefix=name)["QueueUrls"] == [url]
        assert {home_url, other_url}.intersection(client.list_queues()["QueueUrls"]) == {url}
        assert attribute(client, url, "QueueArn") == f"arn:aws:sqs:{region}:123456789012:{name}"
    assert bodies(home, home_url) == ["home"]
    with build_opener(ProxyHandler({})).open(f"{other_url}?Action=ReceiveMessage", timeout=30) as unsigned:
        assert b"<Body>other</Body>" in unsigned.read()
    assert bodies(other, name) == ["by name"]
    home.delete_queue(QueueUrl=home_url)
    assert code(home.get_queue_url, QueueName=name) == "AWS.SimpleQueueService.NonExistentQueue"
    with strict.native() as native:
        other.send_message(QueueUrl=other_url, MessageBody="native")
        assert native.queue(f"{OTHER}/{name}").receive(wait_s=30)


def test_dead_letters_stay_in_their_region(clients, name):
    home, other = clients("sqs")
    home_dead, dead = (create(client, f"{name}-dead.fifo") for client in (home, other))
    url = create(other, f"{name}.fifo", "a1", RedrivePolicy=policy(other, dead, 1))
    assert json.loads(attribute(other, url, "RedrivePolicy")) == json.loads(policy(other, dead, 1))
    assert receive(other, url, VisibilityTimeout=0)
    assert receive(other, url) == []
    (letter,) = receive(other, dead, WaitTimeSeconds=20, VisibilityTimeout=0)
    assert letter["Attributes"]["DeadLetterQueueSourceArn"] == attribute(other, url, "QueueArn")
    assert other.list_dead_letter_source_queues(QueueUrl=dead)["queueUrls"] == [url]
    assert receive(home, home_dead) == []
    other.start_message_move_task(SourceArn=attribute(other, dead, "QueueArn"))
    assert receive(other, url, WaitTimeSeconds=20)


def test_topic_is_regional_and_delivers_to_queues_of_any_region(clients, name):
    queues, (home, other) = clients("sqs"), clients("sns")
    home_topic, topic = (client.create_topic(Name=name)["TopicArn"] for client in (home, other))
    assert topic == f"arn:aws:sns:{OTHER}:123456789012:{name}"
    urls, subscriptions = zip(*(subscribed(other, sqs, topic, name) for sqs in queues), strict=True)
    home.publish(TopicArn=home_topic, Message="unheard")
    other.publish(TopicArn=topic, Message="heard")
    for sqs, url in zip(queues, urls, strict=True):
        assert [(each["Message"], each["TopicArn"]) for each in map(json.loads, bodies(sqs, url))] == [
            ("heard", topic)
        ]
    assert code(home.publish, TopicArn=topic, Message="m") == "InvalidParameter"
    assert {"TopicArn": topic} in other.list_topics()["Topics"]
    assert {"TopicArn": topic} not in home.list_topics()["Topics"]
    assert topic not in repr(home.list_subscriptions())
    other.unsubscribe(SubscriptionArn=subscriptions[0])
    (left,) = other.list_subscriptions_by_topic(TopicArn=topic)["Subscriptions"]
    assert left["Endpoint"] == attribute(queues[1], urls[1], "QueueArn")


def test_cooldowns_refuse_a_second_purge_and_a_deleted_name(clients, name):
    home, other = clients("sqs")
    url = create(home, name)
    home.purge_queue(QueueUrl=url)
    assert code(home.purge_queue, QueueUrl=url) == "AWS.SimpleQueueService.PurgeQueueInProgress"
    home.delete_queue(QueueUrl=url)
    assert code(home.create_queue, QueueName=name) == "AWS.SimpleQueueService.QueueDeletedRecently"
    other.purge_queue(QueueUrl=create(other, name))


def test_by_default_there_is_no_cooldown(sqs, name):
    for _ in range(2):
        url = create(sqs, name, "job")
        sqs.purge_queue(QueueUrl=url)
        sqs.purge_queue(QueueUrl=create(sqs, name, "job"))
        assert receive(sqs, url) == []
        sqs.delete_queue(QueueUrl=url)
