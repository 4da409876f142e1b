"""Each of Kafka's command-line tools works on three nodes, or prints why Plait refuses."""

import json
import re
import subprocess

import pytest
from confluent_kafka import KafkaException, Producer

from tests.integration.amqp.broker import ROOT, wait_until
from tests.integration.kafka.java_tools import CLASSES, java, needs_java, running_tools

pytestmark = [pytest.mark.verify, pytest.mark.timeout(300), needs_java]

RECORDS = "one\ntwo\nthree"
NOTHING = r"\A\Z"
DIRECTORY = "5L6g3nShT-eMCtK--X86sw"
PLAN = "--reassignment-json-file plan.json"


def works(tools, command, pattern, stdin=""):
    status, output = tools.run(command, stdin)
    assert status == 0, output
    assert re.search(pattern, output, re.MULTILINE), output
    assert not re.search("Exception|Error", output), output
    return output


def refuses(tools, command, reason):
    """Ignores the exit status, because some tools exit with 0 after an error."""
    assert reason in (output := tools.run(command)[1]), output


@pytest.fixture
def tools(cluster, tmp_path):
    with running_tools(tmp_path, cluster.bootstrap) as tools:
        works(tools, "topics --create --topic orders --config retention.ms=86400000", "Created topic orders")
        works(tools, "console-producer --topic orders", NOTHING, RECORDS)
        yield tools


def test_the_guide_and_these_tests_name_every_tool():
    guide, tests = (ROOT / "docs/reference/kafka-tools.md").read_text(), (ROOT / __file__).read_text()
    assert [name for name in CLASSES if f"`kafka-{name}`" not in guide or f'"{name}' not in tests] == []


def test_topics_and_records(tools, tmp_path):
    works(tools, "topics --alter --topic orders --partitions 2", NOTHING)
    works(tools, "topics --list", r"\A__consumer_offsets\norders\Z")
    works(tools, "topics --describe --topic orders", r"Count: 2 ReplicationFactor: 3 .*\n.* Isr: \d,\d,\d ")
    for kind in "under-replicated", "under-min-isr", "unavailable":
        works(tools, f"topics --describe --{kind}-partitions", NOTHING)
    refuses(tools, "topics --create --topic placed --replica-assignment 1:2", "Plait places replicas itself")
    works(tools, "console-consumer --topic orders --partition 0 --offset 1 --max-messages 1", "^two$")
    works(tools, "get-offsets --topic orders", "orders:0:3\norders:1:0")
    (tmp_path / "delete.json").write_text('{"partitions": [{"topic": "orders", "partition": 0, "offset": 1}]}')
    works(tools, "delete-records --offset-json-file delete.json", "orders-0 low_watermark: 1")
    works(tools, "get-offsets --topic orders --time earliest", "orders:0:1\norders:1:0")
    works(tools, "log-dirs --describe --topic-list orders", r'("orders-0","size":[1-9].*){3}')
    works(tools, "topics --delete --topic orders", NOTHING)
    works(tools, "topics --list", NOTHING)


def test_configs(tools):
    for entity, config in (
        ("--topic orders", "retention.bytes=1000000"),
        ("--broker-defaults", "log.retention.ms=3600000"),
        ("--user-defaults", "producer_byte_rate=1000000"),
        ("--group workers", "share.auto.offset.reset=earliest"),
    ):
        works(tools, f"configs --alter {entity} --add-config {config}", "Completed updating")
        works(tools, f"configs --describe {entity}", config)
        works(tools, f"configs --alter {entity} --delete-config {config.split('=')[0]}", "Completed updating")
        assert config not in tools.run(f"configs --describe {entity}")[1]
    works(tools, "configs --describe --entity-type topics", "retention.ms=86400000")
    works(tools, "configs --describe --entity-type brokers --all", "(?s)(node.id=.*){3}")
    for kind in "users", "clients", "ips", "groups", "client-metrics":
        works(tools, f"configs --describe --entity-type {kind}", NOTHING)
    works(tools, "client-metrics --list", NOTHING)
    for command, reason in (
        ("configs --alter --broker 1 --add-config num.io.threads=2", "has no dynamic setting in Plait"),
        ("configs --alter --broker 1 --add-config log.retention.ms=1", "applies to all nodes"),
        ("configs --describe --broker-logger 1", "Plait has no broker loggers"),
        ("configs --alter --broker-logger 1 --add-config kafka=DEBUG", "Plait has no broker loggers"),
        ("configs --alter --client app --add-config producer_byte_rate=1", "not for client-id"),
        ("configs --alter --ip 127.0.0.1 --add-config connection_creation_rate=1", "not for ip"),
        ("configs --alter --client-metrics m --add-config interval.ms=1000", "does not collect client metrics"),
        ("client-metrics --alter --name m --interval 1000", "does not collect client metrics"),
        ("client-metrics --delete --name m", "does not collect client metrics"),
        ("acls --list", "authentication is off"),  # tests/differential/test_kafka_tools.py turns it on
    ):
        refuses(tools, command, reason)


def test_groups(tools):
    works(tools, "console-consumer --topic orders --group app --from-beginning --max-messages 3", RECORDS)
    works(tools, "configs --alter --group jobs --add-config share.auto.offset.reset=earliest", "Completed")
    works(tools, "console-share-consumer --topic orders --group jobs --max-messages 3", RECORDS)
    works(tools, "groups --list", "(?s)(?=.*app Classic consumer).*jobs Share share")

    works(tools, "consumer-groups --list --state --type", r"STATE\napp Classic Empty\Z")
    works(tools, "consumer-groups --describe --group app", "app orders 0 3 3 0")
    works(tools, "consumer-groups --describe --group app --state", "Empty 0")
    works(tools, "consumer-groups --describe --group app --members", "no active members")
    works(tools, "consumer-groups --reset-offsets --group app --all-topics --shift-by -2 --execute", "orders 0 1")
    works(tools, "streams-groups --list", NOTHING)
    refuses(tools, "streams-groups --describe --group app", "Plait has no streams groups")
    refuses(tools, "streams-groups --delete-offsets --group app --all-input-topics", "Plait has no streams groups")
    refuses(tools, "streams-groups --delete --group app", "is not a streams group")
    works(tools, "topics --create --topic app-counts-changelog", "Created")
    works(tools, "streams-application-reset --application-id app --input-topics orders", r"\[app-counts-changelog")
    works(tools, "topics --list", r"\A__consumer_offsets\norders\Z")
    works(tools, "consumer-groups --describe --all-groups", "app orders 0 0 3 3")
    works(tools, "consumer-groups --delete-offsets --group app --topic orders", "orders 0 Successful")
    works(tools, "consumer-groups --delete --group app", "was successful")

    works(tools, "share-groups --list", r"\Ajobs\Z")
    works(tools, "share-groups --describe --group jobs", "jobs orders 0 3 0")
    works(tools, "share-groups --describe --group jobs --state", "Empty 0")
    works(tools, "share-groups --reset-offsets --group jobs --topic orders --to-earliest --execute", "orders 0 0")
    works(tools, "share-groups --delete --group jobs", "was successful")
    works(tools, "groups --list", r"PROTOCOL\Z")


def test_reassignments(tools, cluster, tmp_path):
    def plan(node, **more):
        partition = {"topic": "single", "partition": 0, "replicas": [node]} | more
        (tmp_path / "plan.json").write_text(json.dumps({"version": 1, "partitions": [partition]}))

    def execute(node):
        output = works(tools, f"reassign-partitions --execute {PLAN}", "Successfully started")
        wait_until(
            lambda: "single-0 is completed" in works(tools, f"reassign-partitions --verify {PLAN}", "Status")
        )
        wait_until(lambda: f"Leader: {node} Replicas: {node} " in tools.run("topics --describe --topic single")[1])
        return re.search("^{.*", output, re.MULTILINE)[0]

    works(tools, "topics --create --topic single --replication-factor 1", "Created")
    first = cluster.leader("single").node_id
    second = first % 3 + 1
    (tmp_path / "topics.json").write_text('{"version": 1, "topics": [{"topic": "single"}]}')
    command = f"reassign-partitions --generate --topics-to-move-json-file topics.json --broker-list {second}"
    (tmp_path / "plan.json").write_text(works(tools, command, "Proposed").splitlines()[-1])
    (tmp_path / "plan.json").write_text(execute(second))
    execute(first)  # the rollback, which names a log directory
    works(tools, "leader-election --election-type preferred --topic single --partition 0", "already elected")
    works(tools, "leader-election --election-type unclean --all-topic-partitions", NOTHING)

    plan(first, log_dirs=["/other"])
    refuses(tools, f"reassign-partitions --execute {PLAN}", "log directory is not found")
    plan(second)
    refuses(tools, f"reassign-partitions --execute {PLAN} --throttle 1000000 --additional", "applies to all nodes")
    cluster.node(second).kill()
    wait_until(lambda: tools.run(f"reassign-partitions --execute {PLAN} --additional")[0] == 0)
    works(tools, "reassign-partitions --list", f"single-0: .* adding: {second}. removing: {first}.")
    works(tools, f"reassign-partitions --cancel {PLAN} --preserve-throttles", "Successfully cancelled")
    cluster.node(second).start()
    wait_until(lambda: "No partition reassignments" in tools.run("reassign-partitions --list")[1])


def test_cluster(tools, tmp_path):
    works(tools, "cluster cluster-id", r"Cluster ID: \w+")
    works(tools, "cluster list-endpoints", r"(\n\d 127.0.0.1 \d+ null unfenced broker){3}")
    works(tools, "broker-api-versions", r"(?s)(ShareFetch\(78\): \d.*){3}")
    works(tools, "metadata-quorum describe --status", r'CurrentVoters: \[{"id": 1,.*"id": 2,.*"id": 3,')
    works(tools, "metadata-quorum describe --replication", r"Leader(\n.* Follower){2}")
    works(tools, "features describe", "share.version .* FinalizedVersionLevel: 1")
    works(tools, "features describe", "metadata.version .* FinalizedVersionLevel: 4.3-IV0")
    works(tools, "features describe", r"metadata.version\s+SupportedMinVersion: 3.3-IV3")
    works(tools, "features describe", "transaction.version .* FinalizedVersionLevel: 2")
    (tmp_path / "meta.properties").write_text(f"version=1\ncluster.id=c\nnode.id=4\ndirectory.id={DIRECTORY}")
    (tmp_path / "node.properties").write_text(
        f"node.id=4\nprocess.roles=controller\nlog.dirs={tmp_path}\n"
        "controller.listener.names=C\nlisteners=C://127.0.0.1:1"
    )
    tokens, no_tokens = "delegation-tokens --command-config node.properties", "Token feature is not enabled"
    for command, reason in (
        ("cluster unregister --id 3", "plait node remove"),
        ("metadata-quorum --command-config node.properties add-controller", "plait serve --join"),
        (f"metadata-quorum remove-controller -i 3 -d {DIRECTORY}", "plait node drain"),
        ("features upgrade --release-version 4.3", "features are fixed"),
        ("features disable --feature share.version", "features are fixed"),
        (f"{tokens} --create --max-life-time-period -1", no_tokens),
        (f"{tokens} --renew --renew-time-period -1 --hmac AAAA", no_tokens),
        (f"{tokens} --expire --expiry-time-period -1 --hmac AAAA", no_tokens),
        (f"{tokens} --describe", no_tokens),
    ):
        refuses(tools, command, reason)


def test_transactions(tools, cluster):
    for command in (
        "abort --topic orders --partition 0 --start-offset 4",
        "forceTerminateTransaction --transactionalId t",
    ):
        producer = Producer({"bootstrap.servers": cluster.bootstrap, "transactional.id": "t", "log_level": 0})
        producer.init_transactions(30)
        producer.begin_transaction()
        producer.produce("orders", b"committed")
        producer.commit_transaction(30)
        producer.begin_transaction()
        producer.produce("orders", b"aborted")
        assert producer.flush(30) == 0
        works(tools, "transactions list", r"^t \d \d+ Ongoing")
        works(tools, "transactions describe --transactional-id t", "Ongoing 60000 .* orders-0")
        works(tools, "transactions describe-producers --topic orders --partition 0", " [46]$")
        works(tools, "transactions find-hanging --broker-id 1", r"Duration\(min\)\Z")
        works(tools, f"transactions {command}", NOTHING)
        with pytest.raises(KafkaException, match="fenced"):
            producer.commit_transaction(30)
    works(tools, "console-producer --topic orders", NOTHING, "last")
    command = "console-consumer --topic orders --partition 0 --offset 3 --isolation-level read_committed"
    works(tools, f"{command} --max-messages 3", "committed\ncommitted\nlast")


def test_load_generators(tools):
    works(
        tools, "producer-perf-test --topic load --num-records 999 --record-size 9 --throughput -1", "999 records"
    )
    works(tools, "consumer-perf-test --topic load --num-records 999", ", 999, ")
    works(tools, "configs --alter --group jobs --add-config share.auto.offset.reset=earliest", "Completed")
    works(tools, "share-consumer-perf-test --topic load --num-records 999 --group jobs", ", 999, ")
    works(tools, "e2e-latency --topic echo --num-records 20 --producer-acks all --record-size 9", "Avg latency")
    command = [*java("verifiable-producer"), *tools.options, "--topic", "checked", "--max-messages", "5"]
    assert '"sent":5,"acked":5' in subprocess.check_output(command, text=True)  # printed when the JVM exits
    works(
        tools, "verifiable-consumer --topic checked --group-id g --max-messages 5", '"offset":5}.*"success":true'
    )


def test_replica_verification_reads_every_replica(tools, cluster):
    """It advances only past records that all replicas return, and it never exits."""
    command = [*java("replica-verification"), "--broker-list", cluster.bootstrap, "--report-interval-ms", "100"]
    with subprocess.Popen([*command, "--time", "-2"], stdout=subprocess.PIPE, text=True) as process:
        try:
            for offset in 3, 6:
                for line in process.stdout:
                    assert "doesn't match" not in line
                    if f"max lag is 0 for partition orders-0 at offset {offset} " in line:
                        break
                assert process.poll() is None
                works(tools, "console-producer --topic orders", NOTHING, RECORDS)
        finally:
            process.kill()
