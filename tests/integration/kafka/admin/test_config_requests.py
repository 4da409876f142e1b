"""Config requests get the answers that Kafka gives in tests/differential, and read back as they do there."""

import pytest

from gateways.kafka.broker_configs import CLUSTER_SOURCE
from gateways.kafka.configs import DELETE, GROUP, SET, SUBTRACT, TOPIC, TOPIC_SOURCE
from gateways.kafka.errors import Code
from gateways.kafka.group_configs import GROUP_SOURCE
from gateways.kafka.schemas.configs import DESCRIBE_CONFIGS, INCREMENTAL_ALTER_CONFIGS
from gateways.kafka.schemas.topic_admin import CREATE_TOPICS
from plait.wire.batch import encode_batch
from tests.integration.kafka.groups.offsets_helpers import commit
from tests.integration.kafka.producing.produce_helpers import produce

KEYS = {TOPIC: "retention.ms", GROUP: "share.session.timeout.ms"}


def create(raw, name, configs, partitions=1):
    entries = [{"name": key, "value": value} for key, value in configs.items()]
    topic = {"name": name, "num_partitions": partitions, "replication_factor": 1, "configs": entries}
    return raw.call(CREATE_TOPICS, 7, topics=[topic]).topics[0]


def alter(raw, kind, name, *operations):
    configs = [{"config_operation": each, "name": key, "value": value} for each, key, value in operations]
    resource = {"resource_type": kind, "resource_name": name, "configs": configs}
    return raw.call(INCREMENTAL_ALTER_CONFIGS, 1, resources=[resource]).responses[0].error_code


def describe(raw, kind, name, times=1):
    resources = [{"resource_type": kind, "resource_name": name}] * times
    return raw.call(DESCRIBE_CONFIGS, 4, resources=resources, include_synonyms=True).results[0]


def own(result):
    return {each.name: each.value for each in result.configs if each.config_source in (TOPIC_SOURCE, GROUP_SOURCE)}


def test_a_new_topic_reports_its_lists_as_given(raw, name):
    given = {"cleanup.policy": "", "leader.replication.throttled.replicas": "0:1,0:1"}
    assert own(create(raw, name, given)) == own(describe(raw, TOPIC, name)) == given


@pytest.mark.parametrize(
    ("key", "given", "expected"),
    [
        ("share.session.timeout.ms", " +50000", "50000"),
        ("share.delivery.count.limit", "02", "2"),
        ("share.renew.acknowledge.enable", "FALSE", "false"),
    ],
)
def test_group_configs_take_kafkas_spellings(raw, name, key, given, expected):
    assert alter(raw, GROUP, name, (SET, key, given)) == Code.NONE
    assert own(describe(raw, GROUP, name)) == {key: expected}


@pytest.mark.parametrize("kind", KEYS)
def test_an_unknown_config_can_be_deleted_but_not_set(raw, name, kind):
    create(raw, name, {})
    key, unknown = KEYS[kind], "message.format.version"
    assert alter(raw, kind, name, (SET, key, "50000"), (DELETE, unknown, None)) == Code.NONE
    assert alter(raw, kind, name, (SET, key, "60000"), (SET, unknown, "3.0")) == Code.INVALID_CONFIG
    assert own(describe(raw, kind, name)) == {key: "50000"}


def test_a_resource_can_be_described_twice_in_one_request(raw, name):
    assert describe(raw, GROUP, name, times=2).error_code == Code.NONE


def test_refusals_have_kafkas_codes(raw, name):
    for kind, key in KEYS.items():
        assert alter(raw, kind, name, (SET, key, None)) == alter(raw, kind, "") == Code.INVALID_REQUEST
        assert alter(raw, kind, name, (SET, key, "50_000")) == Code.INVALID_CONFIG
    assert describe(raw, GROUP, "").error_code == Code.INVALID_REQUEST
    assert describe(raw, TOPIC, f"{name}?").error_code == Code.INVALID_TOPIC_EXCEPTION
    assert alter(raw, TOPIC, f"{name}?") == Code.INVALID_TOPIC_EXCEPTION
    assert alter(raw, TOPIC, name) == Code.UNKNOWN_TOPIC_OR_PARTITION
    assert create(raw, name, {"cleanup.policy": "shred"}, partitions=0).error_code == Code.INVALID_CONFIG


def test_a_missing_partition_or_member_is_reported_before_a_size_limit(raw, name):
    create(raw, name, {"max.message.bytes": "100"}, partitions=2)
    assert produce(raw, name, encode_batch([bytes(200)], 1), index=2).error_code == Code.UNKNOWN_TOPIC_OR_PARTITION
    member = {"member_id": "gone", "generation_id_or_member_epoch": 1}
    small, large = commit(raw, name, {"name": name}, (0, 1, ""), (1, 1, "x" * 5_000), **member)
    assert small == large != Code.NONE


@pytest.mark.parametrize("policy", ["compact, delete", "delete,compact,delete"])
def test_subtract_ignores_spaces_and_repeats_unlike_kafka(raw, name, policy):
    create(raw, name, {"cleanup.policy": policy})
    assert alter(raw, TOPIC, name, (SUBTRACT, "cleanup.policy", "delete")) == Code.NONE
    assert own(describe(raw, TOPIC, name)) == {"cleanup.policy": "compact"}


def test_the_values_of_a_policy_are_not_exported_as_the_topics_own(broker, raw, name):
    create(raw, name, given := {"retention.ms": "-1"})
    with broker.native() as client:
        client.set_policy(name, f"^{name}$", {"max-age": "1h", "max-length-bytes": 900})
        found = describe(raw, TOPIC, name)
        client.delete_policy(name)
    assert own(found) == given
    values = {entry.name: [(each.value, each.source) for each in entry.synonyms] for entry in found.configs}
    assert values["retention.ms"][1] == ("3600000", CLUSTER_SOURCE)
    assert values["retention.bytes"][0] == ("900", CLUSTER_SOURCE)
