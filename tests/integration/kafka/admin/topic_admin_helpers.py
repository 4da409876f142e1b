"""What test_topic_admin.py shares with other tests."""

from contextlib import suppress

from confluent_kafka import KafkaException
from confluent_kafka.admin import (
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
)


def result(futures):
    (future,) = futures.values()
    return future.result(30)


def succeeds(admin, futures):
    """Return whether a request succeeded. If not, refresh: librdkafka may not look for a new controller itself."""
    (future,) = futures.values()
    if error := future.exception():
        with suppress(KafkaException):
            admin.list_topics(timeout=3)
    return not error


def overrides(admin, name):
    configs = result(admin.describe_configs([ConfigResource("topic", name)]))
    return {key: each.value for key, each in configs.items() if not each.is_default}


def alter(admin, name, operation, key, value=None, **options):
    entry = ConfigEntry(key, value, incremental_operation=AlterConfigOpType[operation])
    return admin.incremental_alter_configs([ConfigResource("topic", name, incremental_configs=[entry])], **options)
