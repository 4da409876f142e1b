"""`plait apply` and `plait export`, checked with the clients of each protocol."""

import json
import re
from contextlib import redirect_stdout
from io import BytesIO, TextIOWrapper
from uuid import uuid4

import pytest
import yaml
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic

import plait
from plait.cli.common.definitions_file import DefinitionsFile, to_yaml
from plait.wire.worker_settings import declaration
from tests.integration.backup import scenario
from tests.integration.backup.scenario import running_nodes
from tests.integration.brokers import ROOT

GUIDE = (ROOT / "docs/operations/definitions.md").read_text()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with running_nodes(tmp_path_factory.mktemp("apply") / "nodes", 1) as cluster:
        yield cluster


@pytest.fixture
def apply(cli, tmp_path):
    def apply(server, text, *flags, **expected):
        (tmp_path / "file.yaml").write_text(text)
        return cli("apply", tmp_path / "file.yaml", *flags, server=server, **expected)

    return apply


@pytest.fixture
def team(cluster, apply):
    """A client in a new namespace, and a function that applies that namespace's sections twice."""
    name = uuid4().hex

    def put(sections, *flags, code=0, warning=""):
        text = f"namespaces: {{{name}: {{{sections}}}}}"
        output = apply(cluster, text, *flags, code=code, warning=warning)
        assert code or "--dry-run" in flags or "no changes" in apply(cluster, text, *flags)
        return output.replace(f"namespaces/{name}/", "")

    with cluster.native(namespace=name) as client:
        yield client, put


def test_a_file_changes_only_those_settings_of_a_worker_that_it_names(cluster, team, cli):
    client, put = team
    put("queues: {}")
    code = {"lease_ms": 5_000, "delay_ms": 7}
    client.queue("jobs", dead_letter=client.queue("jobs.dead"), **code)
    client.change("jobs", attributes=declaration(code))

    def settings():
        stored = client.describe("jobs").settings
        assert stored["attributes"] == declaration(code)
        return stored["lease_ms"], stored["delay_ms"], stored["dead_letter"]

    put("queues: {jobs: {lease_ms: 30000}}", "--force")
    assert settings() == (30_000, 7, "jobs.dead")
    exported = cli("export", server=cluster)
    assert "lease_ms: 30000" in exported
    assert "plait.worker" not in exported
    put("queues: {jobs: {}}", "--force")
    assert settings() == (5_000, 7, "jobs.dead")


@pytest.mark.verify
def test_the_guides_files_suit_each_protocols_client(tmp_path, apply, cli):
    (tmp_path / "billing.txt").write_text("the first password\n")
    files = re.findall(r"(?s)```yaml\n(.*?)```", GUIDE)
    with running_nodes(tmp_path / "nodes", 1) as cluster:
        (node,), empty = cluster.nodes, cli("export", server=cluster)
        assert "create queues/jobs" in apply(cluster, files[0], "--dry-run")
        assert cli("export", server=cluster) == empty
        for each in files:
            assert "created" in apply(cluster, each)
        with node.amqp() as connection:
            arguments = {"x-queue-type": "quorum", "x-max-length": 100_000}
            connection.channel().queue_declare("orders", durable=True, arguments=arguments)
        sqs, sns, admin = node.client(), node.client("sns"), AdminClient(node.kafka_options)
        url = sqs.create_queue(QueueName="mail", Attributes={"VisibilityTimeout": "60"})["QueueUrl"]
        for kind in "other", "signup":
            attributes = {"kind": {"DataType": "String", "StringValue": kind}}
            sns.publish(
                TopicArn=sns.create_topic(Name="news")["TopicArn"], Message=kind, MessageAttributes=attributes
            )
        assert [e["Body"] for e in sqs.receive_message(QueueUrl=url, MaxNumberOfMessages=9)["Messages"]] == [
            "signup"
        ]
        (configs,) = admin.describe_configs([ConfigResource("topic", "prices")]).values()
        assert configs.result()["cleanup.policy"].value == "compact"
        with node.redis() as client:
            assert client.xadd("clicks", {"a": 1}, id="1-1") == b"1-1"

        node.restart_with_logins("the-admin-password")
        server = f"plait://admin:the-admin-password@{node.ready['native']}"
        for each in *files, cli("export", server=server):
            assert "no changes" in apply(server, each)
        assert "applies the file" in apply(server, "users: {admin: {}}", code=2)
        billing = f"plait://billing:the%20first%20password@{node.ready['native']}"
        with plait.blocking.connect(billing, namespace="shop") as client:
            client.queue("invoices", create=False).publish(b"allowed")
        assert "administrator" in cli("export", server=billing, code=1)
        assert "administrator" in apply(billing, "queues: {}", code=1)


@pytest.mark.verify
def test_an_export_recreates_what_clients_declared_and_undoes_later_changes(tmp_path, apply, cli):
    with running_nodes(tmp_path / "a", 1) as source, running_nodes(tmp_path / "b", 1) as target:
        scenario.populate(node := source.nodes[0])
        admin, sqs, sns = AdminClient(node.kafka_options), node.client(), node.client("sns")
        admin.create_topics([NewTopic("k", 2, config={"retention.ms": "-1", "segment.ms": "5"})])["k"].result()
        arn = "arn:aws:sqs:us-east-1:000000000000:"
        redrive = json.dumps({"deadLetterTargetArn": arn + "failed", "maxReceiveCount": 3})
        sqs.create_queue(
            QueueName="s", Attributes={"RedrivePolicy": redrive, "DelaySeconds": "5"}, tags={"a": "1"}
        )
        sns.subscribe(TopicArn=sns.create_topic(Name="n")["TopicArn"], Protocol="sqs", Endpoint=arn + "s")
        with node.amqp() as connection, node.native() as client:
            channel = connection.channel()
            channel.queue_declare("shop.escaped", arguments={"own": [1]})
            channel.queue_bind("eu", "amq.headers", "", {"b": b"\xff", "a": 1.5})
            channel.queue_bind(channel.queue_declare("", auto_delete=True).method.queue, "orders", "#")
            client.queue("shop.across", dead_letter="failed", attributes={"amqp.durable": "junk"})
        exported = cli("export", server=source)
        assert "amq.gen" not in exported
        assert yaml.safe_load(exported)["topics"]["stream"] == {
            "redis": True,
            "partitions": 1,
            "subscriptions": {},
        }
        assert "no changes" in apply(source, exported, "--prune")
        apply(target, exported)
        assert cli("export", server=target) == exported

        apply(
            source,
            """{queues: {jobs: {lease_ms: 1s, partitions: 9}, extra: }, topics: {k: {subscriptions: {s: }}},
            settings: {moves: 1, dead_after_s: 99},
            exchanges: {x: , orders: {type: topic, bindings: [{queue: jobs}]},
            amq.topic: {bindings: [{queue: s}]}},
            quotas: {queues: 99},
            policies: {p: {pattern: z, definition: {max-length: 1}}}, user_quotas: {'*': {connections: 50}},
            groups: {g: {share.auto.offset.reset: earliest}}, permissions: {'*': {acls: topic read a}}}""",
            "--force",
        )
        assert "kept 11 items" in apply(source, exported, "--force")
        apply(source, exported, "--prune", "--force")
        assert cli("export", server=source) == exported


@pytest.mark.parametrize(
    ("sections", "reason"),
    [
        ("queues: {}", "would lose 4 messages (deleted)"),
        ("topics: {q: }", "would be replaced"),
        ("queues: {q: {partitions: 1}}", "would be replaced"),
        ("queues: {q: {max_backlog_records: 1, overflow: drop-oldest}}", "would lose 3 messages"),
        ("queues: {q: {expires_ms: 1h}}", "would lose up to 4"),
        ("policies: {p: {pattern: q, definition: {max-length: 1, overflow: drop-head}}}", "would lose 3"),
    ],
)
def test_messages_go_only_with_force(team, sections, reason):
    client, put = team
    put("queues: {q: {partitions: 2}}")
    for _ in range(4):
        client.queue("q", create=False).publish(b"m", partition=0)
    assert reason in put(sections + ", exchanges: {new: }", "--prune", code=1)
    assert client.queue("q", create=False).backlog().records == 4
    assert "create exchanges/new" in put(sections + ", exchanges: {new: }", "--prune", "--force")


def test_no_policy_applies_for_a_moment(team):
    client, put = team
    low = "a: {pattern: q, definition: {max-length: 1, overflow: drop-head}}"
    high = "b: {pattern: %s, priority: 1, definition: {max-length: 99}}"
    put("queues: {q: }")
    (queue := client.queue("q", create=False)).publish_many([b"m"] * 4)
    put(f"policies: {{{low}, {high % 'q'}}}")
    assert "would lose 3" in put(f"policies: {{{high % 'other'}}}", "--prune", code=1)
    assert "2 deleted" in put("policies: {}", "--prune")
    assert queue.backlog().records == 4


def test_a_replacement_keeps_its_bindings_and_subscriptions(team):
    client, put = team
    put(
        "topics: {t: {partitions: 2, subscriptions: {s: }}}, "
        "exchanges: {x: {bindings: [{queue: t, routing_key: k}]}}"
    )
    replaced = "topics: {t: {partitions: 1}}, exchanges: {x: {type: topic}, y: {bindings: [{queue: t}]}}"
    assert "loses publishes" in put(replaced, code=1)
    put(replaced, "--force")
    assert "no changes" in put("exchanges: {x: {type: topic, bindings: [{queue: t, routing_key: k}]}}")
    assert "max_deliveries: unset -> 3" in put("topics: {t: {subscriptions: {s: {max_deliveries: 3}}}}", "--force")
    assert "its backlog" in put("topics: {t: {subscriptions: {}}}", "--prune", code=1)
    assert len(client.topic("t", create=False).subscriptions()) == 1


def test_omitted_settings_are_reset_but_a_pause_and_the_size_stay(team):
    client, put = team
    put("queues: {q: {lease_ms: 1m, dead_letter: typo}, a: {amqp: }}", warning="typo' does not exist")
    put("queues: {q: {lease_ms: 1m, partitions: 2}}", "--force", warning="would drop the dead letters")
    client.queue("q", create=False).pause()
    assert "lease_ms: 60000 -> unset" in put("queues: {q: }")
    settings = client.queue("q", create=False).settings
    assert (settings["lease_ms"], settings["paused"], settings["partitions"]) == (30_000, True, 2)
    assert "would refuse the AMQP clients" in put("queues: {a: {amqp: {x-max-length: 5}}}", code=1)
    assert "would refuse the AMQP clients" in put("queues: {q: {amqp: {x-max-length: 5}}}", code=1)
    put("queues: {a: , q: {amqp: {x-max-lenght: 1}}}", warning="did you mean x-max-length?")
    assert "2 deleted" in put("queues: {}", "--prune")


def test_null_replicas_count_as_left_out(team):
    _, put = team
    put("queues: {jobs: {replicas: 1}}")
    assert "no changes" in put("queues: {jobs: {replicas: null}}")


def test_what_running_clients_declared_survives_a_prune_and_a_replacement(cluster, apply):
    with cluster.nodes[0].amqp() as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.exchange_declare("events", "topic", durable=True)
        channel.exchange_declare("replies")
        channel.queue_bind(queue := channel.queue_declare("own", exclusive=True).method.queue, "events", "k")
        assert "no changes" in apply(cluster, "exchanges: {}", "--prune")
        assert "1 replaced" in apply(cluster, "exchanges: {events: {type: fanout}}", "--force")
        channel.basic_publish("events", "", b"m")
        assert channel.basic_get(queue)[2] == b"m"
        channel.basic_consume(channel.queue_declare("idle", durable=True).method.queue, print)
        assert "stops 1 consumer" in apply(cluster, "queues: {}", "--prune", code=1)


BOUND = "x: {type: fanout, bindings: [{queue: q}]}"


@pytest.mark.parametrize(
    ("before", "after", "reason"),
    [
        (f"queues: {{q: , w: {{dead_letter_exchange: x}}}}, exchanges: {{{BOUND}}}", "exchanges: {}", "queues/w"),
        (
            f"queues: {{q: }}, exchanges: {{{BOUND}, y: {{arguments: {{alternate-exchange: x}}}}}}",
            "queues: {}",
            "exchanges/y would drop",
        ),
        ("topics: {t: }", "topics: {}", "readers' positions"),
        ("topics: {t: {redis: true}}", "topics: {t: {partitions: 2}}", "Redis clients"),
        ("protected_from_deletion: true", "queues: {}", "no longer be protected"),
    ],
)
def test_what_programs_rely_on_changes_only_with_force(team, before, after, reason):
    _, put = team
    put(before)
    assert reason in put(after, "--prune", code=1)
    put(after, "--prune", "--force")


def test_a_listed_exchange_outlives_its_last_binding(team):
    _, put = team
    put("queues: {q: }, exchanges: {x: {auto_delete: true, bindings: [{queue: q}]}}")
    assert "no changes" in put("exchanges: {x: {auto_delete: true}}", "--prune")
    assert "1 deleted" in put("exchanges: {x: {auto_delete: true, bindings: []}}", "--prune", "--force")


def test_permissions_become_exactly_those_listed(team, apply, cluster):
    _, put = team
    apply(cluster, "users: {ann: }")
    put("permissions: {ann: {read: a, view: [a, b], acls: [deny topic read x]}}")
    output = put("permissions: {ann: {view: [c, b]}}", "--force")
    assert 'view: ["a", "b"] -> ["b", "c"]' in output
    assert output.count("-> unset") == 2


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("queue: {}", ":2: queue: unknown key 'queue'; did you mean queues?"),
        ("queues:\n  a:\n  a:", ":4: 'a' is given twice"),
        ("queues: [", ":3: while parsing"),
        ("queues: [a]", ":2: queues: expected `map`, got `list`"),
        ("queues:\n  a: {lease: 1}", ":3: queues/a: a queue has no setting 'lease'"),
        ("queues: {a: {lease_ms: soon}}", "expected a duration"),
        ("queues: {a: {amqp: {x-max-length: -1}}}", "x-max-length"),
        ("queues: {a: {sqs: {DelaySeconds: 901}}}", "from 0 to 900"),
        ("queues: {a: {kafka: }}", "cannot have kafka"),
        ("queues: {a: {paused: true}}", "cannot have paused"),
        ("queues:\n\ta:", "indent with spaces"),
        ("namespaces: {n: {topics: {r: {redis: true, partitions: 2}}}}", "needs `partitions: 1`"),
        ("queues: {valid: }", "a topic has the same name"),
        (
            "exchanges:\n  x:\n    bindings:\n    - queue: valid\n    - queue: b",
            ":6: exchanges/x/bindings/1: there is no",
        ),
        ("exchanges: {x: {sns: {}, bindings: [{queue: valid, sns: {FilterPolicy: {a: 1}}}]}}", "FilterPolicy"),
        ("policies: {p: {pattern: (, definition: {max-length: 1}}}", "policies/p"),
        ("permissions: {nobody: {acls: topic read a}}", "there is no user"),
        ("permissions: {'*': {acls: 'deny topic read re:('}}", "not a valid regular expression"),
        ("permissions: {'*': {acls: deny cluster alter prod}}", "the cluster's name is kafka-cluster"),
        ("permissions: {'*': {acls: 'deny topic read '}}", "is not an ACL"),
        ("owner:", ":2: owner: an owner is a name"),
        ("users: {u: {password: x}}", "did you mean password_file?"),
        ("users: {u: {password_file: absent}}", ":2: users/u/password_file: cannot read"),
        ("issuers: {i: {url: u, audience: a, keys: [{}]}}", "issuers/i"),
        ("namespaces: {a.b: {queues: {q: }}}", "1 error"),
        ("queues: &a {b: *a}", "cannot read"),
    ],
)
def test_an_invalid_file_changes_nothing_and_names_the_place(cluster, apply, text, error):
    assert error in apply(cluster, f"topics: {{valid: }}\n{text}\n", code=2)
    with cluster.native() as client, pytest.raises(plait.NotFound):
        client.topic("valid", create=False)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_text_stays_text(encoding):
    def parse(text, name="file"):
        return DefinitionsFile(name, text.replace("\n", "\r\n").encode(encoding)).content

    content = {
        "1": ["no", "010", "1:30", "2026-01-01", "\N{GRINNING FACE}", "1_000", True, None],
        "true": {"a": 1},
    }
    assert (
        parse("1: [no, 010, 1:30, 2026-01-01, \N{GRINNING FACE}, 1_000, true, ~]\ntrue: {<<: {a: 2}, a: 1}")
        == content
    )
    assert parse(to_yaml(content)) == parse(json.dumps(content, indent="\t")) == content
    assert parse("[queues.a]\n", "file.toml") == {"queues": {"a": {}}}


@pytest.mark.parametrize(("flags", "shown"), [([], rb"caf\xe9"), (["--json"], rb"caf\u00e9")])
def test_report_is_printed_in_an_ascii_locale(cluster, apply, flags, shown):
    with redirect_stdout(TextIOWrapper(BytesIO(), "ascii", write_through=True)) as output:
        apply(cluster, r'queues: {"caf\u00e9": }', "--dry-run", *flags)
    assert shown in output.buffer.getvalue()


QUOTED = """
queues: {
  jobs: {max_deliveries: "5", dead_letter: '404', message_ttl_ms: "60000", single_active_consumer: "true"},
  '404': {amqp: {x-max-length: "10", x-note: '7', durable: "true"}}
},
topics: {
  events: {partitions: "2", redis: "false", subscriptions: {billing: {max_deliveries: "3"}}},
  log: {redis: "true"}
},
exchanges: {work: {type: topic, durable: "true", bindings: [{queue: jobs, routing_key: '007'}]}},
policies: {short: {pattern: ^x, priority: "2", definition: {max-length: "9", dead-letter-routing-key: '1'}}},
quotas: {connections: "500"}
"""


def test_quoted_numbers_and_booleans_mean_the_same_as_plain_ones(team):
    client, put = team
    put(QUOTED)
    assert "no changes" in put(QUOTED.replace('"', ""))
    assert client.describe("jobs").settings["max_deliveries"] == 5
    assert client.describe("jobs").settings["dead_letter"] == "404"


def test_a_mistake_is_not_reported_again_for_the_items_that_need_its_item(team):
    _, put = team
    sections = """
        queues: {jobs: {max_deliveries: many}}, exchanges: {work: {bindings: [{queue: jobs}]}},
        topics: {events: {partitions: many, subscriptions: {billing: {}}}}
    """
    output = put(sections, code=2)
    assert "queues/jobs" in output
    assert "topics/events" in output
    assert "bindings" not in output
    assert "billing" not in output


@pytest.mark.verify
def test_waiting_dead_letters_count_as_messages(team):
    client, put = team
    put("queues: {failed: , q: {dead_letter: failed}}")
    client.delete("failed")
    queue = client.queue("q")
    queue.publish("order")
    (message,) = queue.receive()
    message.reject()
    assert "1 message" in put("queues: {}", "--prune", code=1)
    assert "1 deleted" in put("queues: {}", "--prune", "--force")
