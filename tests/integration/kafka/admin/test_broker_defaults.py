"""Dynamic defaults for all brokers, which are cluster settings."""

from confluent_kafka.admin import (
    AdminClient,
    ConfigResource,
    ConfigSource,
    NewTopic,
)

from gateways.kafka.configs import DELETE
from gateways.kafka.errors import Code
from gateways.kafka.schemas.configs import ALTER_CONFIGS, DESCRIBE_CONFIGS, INCREMENTAL_ALTER_CONFIGS
from tests.integration.amqp.broker import wait_until
from tests.integration.kafka.admin.topic_admin_helpers import alter, result
from tests.integration.kafka.broker import running_broker
from tests.integration.kafka.fetching.fetch_helpers import fetch

RETENTION, WEEK_MS = "log.retention.ms", 604_800_000
INHERITED = ConfigSource.DYNAMIC_DEFAULT_BROKER_CONFIG.value


def change(raw, configs, broker="", api=INCREMENTAL_ALTER_CONFIGS, **options):
    entries = [
        {"name": name} | ({"config_operation": DELETE} if value is None else {"value": value})
        for name, value in configs.items()
    ]
    resources = [{"resource_type": 4, "resource_name": broker, "configs": entries}]
    return raw.call(api, 1, resources=resources, **options).responses[0]


def defaults(raw):
    (found,) = raw.call(DESCRIBE_CONFIGS, 4, resources=[{"resource_type": 4}]).results
    return {each.name: each.value for each in found.configs}


def retention(admin, name):
    entry = result(admin.describe_configs([ConfigResource("topic", name)]))["retention.ms"]
    return int(entry.value), entry.source


def test_a_default_applies_to_kafka_topics_without_a_value_of_their_own(tmp_path):
    with running_broker(tmp_path) as broker, broker.raw() as raw, broker.native() as client:
        admin = AdminClient({"bootstrap.servers": broker.bootstrap})
        configs = {"plain": {}, "own": {"retention.ms": str(WEEK_MS)}, "keeps": {"cleanup.policy": ""}}
        for name, config in configs.items():
            result(admin.create_topics([NewTopic(name, 1, config=config)]))
        names = [*configs, "native"]
        for name in names:
            client.topic(name).publish(b"one")
        assert change(raw, {RETENTION: "1"}).error_code == Code.NONE
        wait_until(lambda: fetch(raw, "plain", 1)[0].log_start_offset == 1)
        assert [client.describe(name).settings["retention_ms"] for name in names] == [1, WEEK_MS, None, WEEK_MS]
        assert client.describe("plain").setting_sources == {"retention_ms": "cluster setting kafka_retention_ms"}

        result(alter(admin, "plain", "SET", "retention.bytes", "1000000"))
        result(alter(admin, "own", "DELETE", "retention.ms"))
        result(admin.create_topics([NewTopic("later", 1)]))
        assert change(raw, {RETENTION: "-1"}).error_code == Code.NONE
        assert [retention(admin, name) for name in ("plain", "own", "later")] == [(-1, INHERITED)] * 3
        assert change(raw, {RETENTION: None}).error_code == Code.NONE
        assert retention(admin, "plain") == (WEEK_MS, ConfigSource.DEFAULT_CONFIG.value)


def test_configs_are_checked_together_and_others_are_refused_with_a_reason(tmp_path):
    with running_broker(tmp_path) as broker, broker.raw() as raw:
        given = {"leader.replication.throttled.rate": "1000000", "log.cleaner.delete.retention.ms": "0"}
        assert change(raw, given, validate_only=True).error_code == Code.NONE
        for bad, reason in (
            ({RETENTION: "soon"}, "must be a whole number"),
            ({RETENTION: "0"}, "-1 or at least 1"),
            ({"leader.replication.throttled.rate": "-1"}, "from 65536"),
            ({"transaction.max.timeout.ms": "1"}, "max_transaction_timeout_ms"),
            ({"min.insync.replicas": "2"}, "a majority"),
            ({"num.io.threads": "2"}, "no dynamic setting"),
        ):
            assert reason in change(raw, given | bad).error_message
        assert "--entity-default" in change(raw, given, "1").error_message
        assert defaults(raw) == {}
        change(raw, given)
        assert change(raw, dict.fromkeys([*given, "num.io.threads"]), "1").error_code == Code.NONE
        assert defaults(raw) == given
        change(raw, {RETENTION: "5"}, api=ALTER_CONFIGS)
        assert defaults(raw) == {RETENTION: "5"}
