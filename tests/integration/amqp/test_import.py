"""`plait import rabbitmq` and `plait exchange`."""

import json
from dataclasses import replace
from pathlib import Path

import pytest

from plait.cli.app import run
from tests.integration.amqp.broker import wait_until

EXPORT = Path(__file__).with_name("definitions.json")


@pytest.fixture
def cli(broker, capsys):
    def call(*arguments):
        code = run([*map(str, arguments), "--server", broker.ready["native"], "--namespace", broker.virtual_host])
        return code, "".join(capsys.readouterr())

    return call


def test_an_export_is_imported_twice_and_its_clients_can_redeclare(broker, cli):
    for counted, empty in (("created", "existing"), ("existing", "created")):
        code, output = cli("import", "rabbitmq", EXPORT, "--json")
        report = json.loads(output)
        root = counted == "existing"  # the vhost "/" always exists
        assert list(report[counted].values()) == [1 + root, 3, 2, 3, 4, 2, 1], report
        assert list(report[empty].values()) == [1 - root, 0, 0, 0, 0, 0, 0], report
        assert (code, [each["name"] for each in report["unmapped"] if each["failed"]]) == (1, ["shards"])
    for text in ("ha-mode", "shovel", "topic permission"):
        assert text in output
    imported = replace(broker, virtual_host="imported")
    with imported.connect() as connection, imported.native() as client:
        channel = connection.channel()
        channel.exchange_declare("events", "topic", durable=True)
        channel.queue_declare("orders", durable=True, arguments={"x-queue-type": "quorum", "x-message-ttl": 60000})
        settings = client.describe("orders").settings
        names = ("message_ttl_ms", "max_backlog_records", "dead_letter_exchange")
        assert [settings[name] for name in names] == [60_000, 500, None]  # `retry` has ha-mode
        channel.queue_declare("orders.later", durable=True, arguments={"x-queue-type": "classic"})
        assert client.describe("orders.later").settings["dead_letter_exchange"] == "unrouted"
        assert client.describe("orders.later").setting_sources["message_ttl_ms"] == "policy retry"
        assert [client.exchange("amq.topic").publish(b"m", key) for key in ("order.new", "other")] == [2, 1]
        user = next(each for each in client.users() if each["name"] == "checkout")
        assert (user["tags"], user["login"]) == (["monitoring"], "none")  # the file's hash is invalid
        (granted,) = user["permissions"]
        assert (granted["read"], granted["configure"]) == (["*"], ["re:.*(?:^$).*"])


@pytest.mark.parametrize("registered", ["by the import", "before"])
def test_a_name_that_starts_with_another_vhost_stays_in_the_default_one(broker, cli, tmp_path, registered):
    shop, file = broker.virtual_host, tmp_path / "export.json"
    emails, dead, events = (f"{shop}.{name}" for name in ("emails", "dead", "events"))
    arguments = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": dead}
    export = {
        "vhosts": [{"name": "/"}] + [{"name": shop}] * (registered != "before"),
        "exchanges": [{"vhost": "/", "name": events, "type": "fanout"}],
        "queues": [{"vhost": "/", "name": emails, "arguments": arguments}, {"vhost": "/", "name": dead}],
        "bindings": [{"vhost": "/", "source": events, "destination": emails, "destination_type": "queue"}],
    }
    file.write_text(json.dumps(export))
    if registered == "before":
        assert cli("namespace", "create", shop)[0] == 0
    code, output = cli("import", "rabbitmq", file)
    assert (code, "1 exchange, 2 queues, 1 binding\nalready there: 1 vhost\n" in output) == (0, True), output
    assert cli("import", "rabbitmq", file)[1].startswith("created nothing\n")
    with broker.connect(virtual_host="/") as connection, broker.native() as client:
        assert client.list() == []
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare(emails, durable=True, arguments=arguments)
        channel.basic_publish(events, "", b"m", mandatory=True)
        channel.basic_reject(channel.basic_get(emails)[0].delivery_tag, requeue=False)
        assert wait_until(lambda: channel.basic_get(dead, auto_ack=True)[2]) == b"m"


@pytest.mark.parametrize("name", ["", "x" * 2_000], ids=len)
def test_an_invalid_vhost_is_listed_and_the_rest_is_imported(cli, tmp_path, name):
    (tmp_path / "export.json").write_text(json.dumps({"vhosts": [{"name": name}], "queues": [{"name": "q"}]}))
    code, output = cli("import", "rabbitmq", tmp_path / "export.json", "--json")
    report = json.loads(output)
    assert (code, report["created"]["queue"], [each["name"] for each in report["unmapped"]]) == (1, 1, [name])


def test_a_single_vhost_export_in_utf_16_goes_to_the_namespace(broker, cli, tmp_path):
    file = tmp_path / "vhost.json"
    file.write_text('{"queues": [{"name": "é", "arguments": []}]}', encoding="utf-16")
    assert cli("import", "rabbitmq", file)[0] == 0
    with broker.native() as client:
        assert [each.name for each in client.list()] == ["é"]


@pytest.mark.parametrize(
    ("content", "cause"), [("{", "not valid JSON"), ("[]", "not a RabbitMQ"), ('{"queues": [{}]}', "queues[0]")]
)
def test_an_invalid_file_is_a_usage_error(cli, tmp_path, content, cause):
    (tmp_path / "bad.json").write_text(content)
    code, output = cli("import", "rabbitmq", tmp_path / "bad.json")
    assert (code, cause in output) == (2, True)


def test_exchange_commands(cli):
    binding = ("x", "q", "--argument", "colour=red")
    assert cli("queue", "create", "q")[0] == 0
    assert cli("exchange", "declare", "x", "--type", "headers", "--auto-delete")[0] == 0
    assert cli("exchange", "bind", *binding)[0] == 0
    assert '{"colour": "red"}' in cli("exchange", "bindings", "x")[1]
    assert cli("exchange", "publish", "x", "m", "--header", "colour=red") == (0, "published to 1 destination\n")
    assert cli("exchange", "publish", "x", "m")[0] == 1
    assert cli("exchange", "delete", "x", "--if-unused")[0] == 1
    assert "no such binding" in cli("exchange", "unbind", "x", "q")[1]
    assert "unbound q" in cli("exchange", "unbind", *binding)[1]
    assert cli("exchange", "delete", "x") == (0, "there is no exchange x\n")
    assert "amq.topic" in cli("exchange", "list")[1]
