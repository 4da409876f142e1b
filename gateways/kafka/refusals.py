"""Refuses the features that Plait lacks.

Their APIs are advertised anyway, because only then can Kafka's tools print the reason.
"""

from __future__ import annotations

from collections.abc import Callable

from gateways.kafka.errors import Code
from gateways.kafka.schemas import refusals as apis
from gateways.kafka.session import Handlers, Request, Response
from plait.wire.errors import PlaitError

NO_STREAMS_GROUPS = (
    "Plait has no streams groups; run Kafka Streams with group.protocol=classic, and use kafka-consumer-groups"
)


def _refuse(reason: str) -> Callable[[Request], Response]:
    """Return a handler that answers with `reason`, or with an authorization error if that applies first."""
    return lambda request: (
        request.refusal("alter") or {"error_code": Code.INVALID_REQUEST, "error_message": reason}
    )


def refuse_token(request: Request) -> Response:
    """Refuse a delegation token request with the code that Kafka sends by default. It can have no message."""
    return {"error_code": Code.DELEGATION_TOKEN_AUTH_DISABLED}


def describe_streams_groups(request: Request) -> Response:
    missing = {"error_code": Code.GROUP_ID_NOT_FOUND, "error_message": NO_STREAMS_GROUPS}

    def describe(name: str) -> Response:
        try:
            request.broker.kafka_groups.authorize(name, "describe")
        except PlaitError as error:
            return request.failure(error)
        return missing

    return {"groups": [{"group_id": name} | describe(name) for name in dict.fromkeys(request.body.group_ids)]}


HANDLERS: Handlers = {
    apis.UPDATE_FEATURES: _refuse("Plait's Kafka features are fixed, and it raises its own feature level itself"),
    apis.UNREGISTER_BROKER: _refuse("Plait has no broker registrations; use `plait node remove`"),
    apis.ADD_RAFT_VOTER: _refuse("Plait chooses its metadata voters; add a node with `plait serve --join`"),
    apis.REMOVE_RAFT_VOTER: _refuse("Plait chooses its metadata voters; use `plait node drain` or `remove`"),
    apis.CREATE_DELEGATION_TOKEN: refuse_token,
    apis.RENEW_DELEGATION_TOKEN: refuse_token,
    apis.EXPIRE_DELEGATION_TOKEN: refuse_token,
    apis.DESCRIBE_DELEGATION_TOKEN: refuse_token,
    apis.STREAMS_GROUP_DESCRIBE: describe_streams_groups,
}
