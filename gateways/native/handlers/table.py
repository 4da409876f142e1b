"""The complete table of request handlers."""

from gateways.native.handlers import (  # noqa: F401 - importing a module registers its handlers
    backup,
    browse,
    core,
    definitions,
    exchanges,
    handshake,
    jobs,
    mirrors,
    permissions,
    policies,
    queue_admin,
    quotas,
    receive,
    subscriptions,
    transactions,
    users,
)
from gateways.native.handlers.declaration import HANDLERS as HANDLERS
