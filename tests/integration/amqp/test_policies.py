"""Policies on a broker process, through pika, the SDK and the CLI."""

import json

import pika
import pytest

from plait.cli.app import run
from plait.wire.errors import AlreadyExists, NotFound, SettingInvalid
from tests.integration.amqp.broker import wait_until
from tests.integration.amqp.policy_scenarios import SCENARIOS, Host


@pytest.fixture
def client(broker):
    with broker.native() as opened:
        opened.create_namespace(broker.virtual_host)
        yield opened


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_policies_act_as_in_rabbitmq(client, connection, scenario):
    SCENARIOS[scenario](Host(connection, client.set_policy, client.delete_policy))


def test_a_native_queue_keeps_its_declaration_under_a_policy(client, channel):
    client.queue("jobs", max_backlog_records=100)
    assert client.set_policy("p", "^jobs$", {"max-length": 10, "message-ttl": 60_000})
    assert not client.set_policy("p", "^jobs$", {"max-length": 20, "message-ttl": 60_000})
    assert client.queue("jobs", max_backlog_records=100).settings["max_backlog_records"] == 20
    channel.queue_declare("jobs", durable=True, arguments={"x-max-length": 100})
    with pytest.raises(AlreadyExists, match="is 100, not 20"):
        client.queue("jobs", max_backlog_records=20)
    assert client.change("jobs", max_backlog_records=5).setting_sources == {"message_ttl_ms": "policy p"}
    assert [client.delete_policy("p") for _ in range(2)] == [True, False]
    found = client.describe("jobs")
    assert (found.settings["max_backlog_records"], found.settings["message_ttl_ms"]) == (5, None)


def test_a_policy_dead_letters_from_a_native_queue(client, channel):
    jobs = client.queue("jobs")
    client.queue("dead")
    client.set_policy("p", "", {"message-ttl": 1, "dead-letter-exchange": "", "dead-letter-routing-key": "dead"})
    client.set_policy("exempt", "^dead$", {"max-length": 10}, priority=1)
    jobs.publish(b"m")
    assert wait_until(lambda: channel.basic_get("dead", auto_ack=True)[2]) == b"m"


def test_attributes_that_are_written_back_do_not_keep_a_policy(client, channel):
    channel.queue_declare("q")
    declared = client.describe("q").settings
    client.set_policy("p", "q", {"max-length": 1})
    client.change("q", attributes=client.describe("q").settings["attributes"])
    client.delete_policy("p")
    assert client.describe("q").settings == declared


@pytest.mark.parametrize(
    ("pattern", "definition", "options", "cause"),
    [
        ("", {}, {}, "no policy provided"),
        ("", {"max-lenght": 1}, {}, "did you mean max-length"),
        ("", {"ha-mode": "all"}, {}, "not a recognised policy setting"),
        ("", {"expires": 0}, {}, "from 1"),
        ("", {"max-length": True}, {}, "whole number"),
        ("", {"max-age": "1D"}, {"operator": True}, "not a recognised operator policy setting"),
        ("", {"expires": 1}, {"apply_to": "topics"}, "apply-to must be"),
        ("(", {"expires": 1}, {}, "not a supported regular expression"),
    ],
)
def test_an_invalid_policy_is_refused(client, pattern, definition, options, cause):
    with pytest.raises(SettingInvalid, match=cause):
        client.set_policy("p", pattern, definition, **options)
    assert client.policies() == []


def test_policies_need_a_registered_namespace_and_end_with_it(broker):
    with broker.native() as client:
        with pytest.raises(NotFound, match="plait namespace create"):
            client.set_policy("p", "", {"expires": 1})
        client.create_namespace(broker.virtual_host)
        client.set_policy("p", "", {"expires": 1})
        client.delete_namespace(broker.virtual_host)
        client.create_namespace(broker.virtual_host)
        assert client.policies() == []


def test_policy_commands(broker, client, capsys):
    def cli(*arguments):
        code = run([*arguments, "--server", broker.ready["native"], "--namespace", broker.virtual_host])
        return code, "".join(capsys.readouterr())

    client.topic("events")
    assert cli("policy", "set", "month", "^ev", "max-age=30D", "--priority", "-1") == (0, "created policy month\n")
    assert cli("policy", "set", "cap", ".*", '{"max-length-bytes": 4096}', "--operator")[0] == 0
    assert cli("policy", "set", "bad", ".*", "max-age")[0] == 2
    assert [each["priority"] for each in json.loads(cli("policy", "list", "--json")[1])] == [-1, 0]
    assert '{"max-age": "30D"}' in cli("policy", "list")[1]
    described = cli("topic", "describe", "events")[1]
    assert "policy month (without it: " in described
    assert "operator policy cap" in described
    assert cli("policy", "delete", "cap")[0] == 1
    assert cli("policy", "delete", "cap", "--operator") == (0, "deleted operator policy cap\n")


def test_a_policy_times_out_a_consumer(client, connection, channel):
    client.set_policy("p", "^q$", {"consumer-timeout": 100})
    channel.queue_declare("q")
    channel.basic_publish("", "q", b"m")
    with pytest.raises(pika.exceptions.ChannelClosedByBroker, match=r"406.*timed out"):
        list(channel.consume("q"))
    assert wait_until(lambda: connection.channel().basic_get("q")[2]) == b"m"


def test_a_policy_keeps_a_dead_letter_until_it_has_a_route(client, channel):
    target = {"dead-letter-exchange": "", "dead-letter-routing-key": "dead", "overflow": "reject-publish"}
    client.set_policy("p", "^q$", {**target, "dead-letter-strategy": "at-least-once"})
    channel.queue_declare("q", durable=True, arguments={"x-queue-type": "quorum"})
    channel.basic_publish("", "q", b"m")
    channel.basic_reject(channel.basic_get("q")[0].delivery_tag, requeue=False)
    wait_until(lambda: "dead_letters_blocked" in str(client.describe("q").details))
    channel.queue_declare("dead")
    assert wait_until(lambda: channel.basic_get("dead", auto_ack=True)[2]) == b"m"
