"""All commands of the gateway."""

from gateways.redis import (
    clients,
    expiry,
    group_reads,
    groups,
    handshake,
    keyspace,
    pending,
    pubsub,
    scripts,
    server_info,
    stream_config,
    stream_info,
    stream_reads,
    stream_references,
    stream_writes,
    strings,
    transactions,
)
from gateways.redis.table import Handlers

HANDLERS: Handlers = {
    **clients.HANDLERS,
    **expiry.HANDLERS,
    **group_reads.HANDLERS,
    **groups.HANDLERS,
    **handshake.HANDLERS,
    **keyspace.HANDLERS,
    **pending.HANDLERS,
    **pubsub.HANDLERS,
    **scripts.HANDLERS,
    **server_info.HANDLERS,
    **stream_config.HANDLERS,
    **stream_info.HANDLERS,
    **stream_reads.HANDLERS,
    **stream_references.HANDLERS,
    **stream_writes.HANDLERS,
    **strings.HANDLERS,
    **transactions.HANDLERS,
}
