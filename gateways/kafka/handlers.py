"""Every API that the gateway serves."""

from functools import partial

from gateways.kafka import (
    acls,
    api_versions,
    classic_groups,
    client_quotas,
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
    quorum,
    reassignments,
    refusals,
    sasl,
    scram_credentials,
    share_admin,
    share_fetch,
    share_heartbeat,
    topic_admin,
    transaction_admin,
    transactions,
)
from gateways.kafka.coordinator_redirect import REDIRECTED, redirect_or_answer
from gateways.kafka.session import Handler, Handlers, answer_paced

LISTING_PREFIXES = (
    "Metadata",
    "List",
    "Describe",
    "ConsumerGroupDescribe",
    "ShareGroupDescribe",
    "OffsetFetch",
    "ElectLeaders",
)
"""The name prefixes of the APIs in which a small request can have a large response."""

_DECLARED: Handlers = {
    **api_versions.HANDLERS,
    **client_quotas.HANDLERS,
    **scram_credentials.HANDLERS,
    **acls.HANDLERS,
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
    **quorum.HANDLERS,
    **reassignments.HANDLERS,
    **refusals.HANDLERS,
    **sasl.HANDLERS,
    **share_admin.HANDLERS,
    **share_fetch.HANDLERS,
    **share_heartbeat.HANDLERS,
    **topic_admin.HANDLERS,
    **transaction_admin.HANDLERS,
    **transactions.HANDLERS,
}


def _wrap(name: str, handler: Handler) -> Handler:
    if name.startswith(LISTING_PREFIXES):  # encode the response in steps, so that the event loop is not blocked
        return partial(answer_paced, handler)
    if name in REDIRECTED:  # if this host is slow, such a request may be refused to move its client elsewhere
        return partial(redirect_or_answer, handler)
    return handler


HANDLERS: Handlers = {api: _wrap(api.name, handler) for api, handler in _DECLARED.items()}
