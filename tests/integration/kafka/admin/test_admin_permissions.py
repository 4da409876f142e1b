"""What a restricted user may see and change."""

from gateways.kafka.errors import Code
from gateways.kafka.schemas import configs, log_dirs, metadata, sasl, topic_admin
from tests.integration.kafka.broker import running_broker

READ, DESCRIBE, DESCRIBE_CONFIGS = 1 << 3, 1 << 8, 1 << 10
DENIED = Code.TOPIC_AUTHORIZATION_FAILED


def test_a_reader_sees_only_its_topics_and_changes_none(tmp_path):
    (tmp_path / "password").write_text("admin-password")
    flags = ["--admin-password-file", str(tmp_path / "password")]
    with running_broker(tmp_path, *flags) as broker, broker.raw() as raw:
        with broker.native(user="admin", password="admin-password") as admin:
            admin.topic("public")
            admin.topic("secret")
            admin.create_user("ann", "ann-password")
            admin.grant("ann", read="public*")
        raw.call(sasl.SASL_HANDSHAKE, 1, mechanism="PLAIN")
        raw.call(sasl.SASL_AUTHENTICATE, 2, auth_bytes=b"\0ann\0ann-password")

        def codes(results):
            return [each.error_code for each in results]

        (public,) = raw.call(metadata.METADATA, 12, topics=None, include_topic_authorized_operations=True).topics
        assert (public.name, public.topic_authorized_operations) == ("public", READ | DESCRIBE | DESCRIBE_CONFIGS)
        names = [{"name": name} for name in ("secret", "missing", "public-new")]
        assert codes(raw.call(metadata.METADATA, 12, topics=names).topics) == [DENIED] * 3
        secret_id = (int.from_bytes(public.topic_id[:8]) + 1).to_bytes(8) + public.topic_id[8:]
        (secret,) = raw.call(metadata.METADATA, 12, topics=[{"topic_id": secret_id}]).topics
        assert (secret.error_code, secret.name) == (DENIED, None)

        storage = raw.call(log_dirs.DESCRIBE_LOG_DIRS, 5, topics=None)
        assert (storage.error_code, storage.results) == (Code.CLUSTER_AUTHORIZATION_FAILED, [])
        listed = raw.call(configs.LIST_CONFIG_RESOURCES, 1, resource_types=[2]).config_resources
        assert [each.resource_name for each in listed] == ["public"]
        assert codes(raw.call(metadata.DESCRIBE_TOPIC_PARTITIONS, 0, topics=names[:2]).topics) == [DENIED] * 2

        resources = [{"resource_type": 2, "resource_name": name} for name in ("public", "secret")]
        assert codes(raw.call(configs.DESCRIBE_CONFIGS, 4, resources=resources).results) == [Code.NONE, DENIED]
        assert codes(raw.call(configs.ALTER_CONFIGS, 2, resources=resources).responses) == [DENIED] * 2
        assert codes(raw.call(topic_admin.DELETE_TOPICS, 5, topic_names=["public"]).responses) == [DENIED]
        new = [{"name": "public-new", "num_partitions": 1, "replication_factor": 1}]
        grown = [{"name": "public", "count": 2}]
        for validate_only in (True, False):
            created = raw.call(topic_admin.CREATE_TOPICS, 7, topics=new, validate_only=validate_only)
            resized = raw.call(topic_admin.CREATE_PARTITIONS, 3, topics=grown, validate_only=validate_only)
            assert codes([*created.topics, *resized.results]) == [DENIED] * 2
