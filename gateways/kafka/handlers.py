"""Every API that the gateway serves."""

from gateways.kafka import (
    api_versions,
    classic_groups,
    configs,
    consumer_groups,
    elections,
    fetch,
    group_admin,
    list_offsets,
    log_dirs,
    metadata,
    offsets,
    produce,
    producer_ids,
    sasl,
    topic_admin,
    transaction_admin,
    transactions,
)
from gateways.kafka.session import Handlers

HANDLERS: Handlers = {
    **api_versions.HANDLERS,
    **classic_groups.HANDLERS,
    **configs.HANDLERS,
    **consumer_groups.HANDLERS,
    **elections.HANDLERS,
    **fetch.HANDLERS,
    **group_admin.HANDLERS,
    **list_offsets.HANDLERS,
    **log_dirs.HANDLERS,
    **metadata.HANDLERS,
    **offsets.HANDLERS,
    **produce.HANDLERS,
    **producer_ids.HANDLERS,
    **sasl.HANDLERS,
    **topic_admin.HANDLERS,
    **transaction_admin.HANDLERS,
    **transactions.HANDLERS,
}
