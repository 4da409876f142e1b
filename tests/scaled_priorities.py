"""Makes partitions store AMQP priorities as the second 0.1.0 did: scaled to ten levels."""

from contextlib import contextmanager
from unittest.mock import patch

from node.partition import leader, publish
from node.records.delivery_options import resolve_attributes
from plait.wire.headers.delivery import PRIORITY, PRIORITY_MAX
from plait.wire.queue_arguments import AMQP_PRIORITY


def priority_headers(priority):
    return [(PRIORITY, b"%d" % min(priority, PRIORITY_MAX)), (AMQP_PRIORITY, b"%d" % priority)]


def _resolve_scaled(option_runs, log_time_ms, settings):
    highest = settings.rules.highest_priority
    scaled_runs = []
    for run in option_runs:
        scaled = min(run.amqp_priority, highest) * PRIORITY_MAX // highest
        scaled_runs.append(run._replace(delivery=run.delivery._replace(priority=scaled), amqp_priority=0))
    return resolve_attributes(scaled_runs, log_time_ms, settings)


@contextmanager
def scaling_priorities():
    with patch.object(publish, "resolve_attributes", _resolve_scaled), patch.object(publish, "KEEPS_SENDERS", 0):
        yield


def without_migration():
    return patch.object(leader, "needs_upgrade", lambda state, settings: False)


def start_migration(node):
    for partition in node.replicas.all_partitions():
        partition.update_limits()
