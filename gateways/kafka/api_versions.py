"""ApiVersions, which advertises the registered handlers."""

from __future__ import annotations

import re
from typing import NamedTuple

from gateways.kafka.errors import Code
from gateways.kafka.schemas.api_versions import API_VERSIONS
from gateways.kafka.session import Handlers, Request, Response

PRODUCE_KEY = 0
LEVEL_0_SINCE = 4
"""Older clients fail on a minimum level of 0, so Kafka lists such features only from this version on."""


class Feature(NamedTuple):
    """One of Kafka's features. It is advertised if the gateway serves `api_version` of the API `api_key`."""

    api_key: int
    api_version: int
    level: int
    min_level: int = 0
    """The lowest level that Kafka 4.3 supports. Its tools have no name for a lower one."""


FEATURES = {
    "group.version": Feature(68, 0, level=1),  # ConsumerGroupHeartbeat
    # Metadata. The levels are 4.3-IV0, which consoles take for the version, and 3.3-IV3.
    "metadata.version": Feature(3, 12, level=30, min_level=7),
    "share.version": Feature(76, 1, level=1),  # ShareGroupHeartbeat
    "transaction.version": Feature(26, 5, level=2),  # EndTxn
}
_SOFTWARE = re.compile(r"[a-zA-Z0-9]([a-zA-Z0-9.-]*[a-zA-Z0-9])?")


def api_versions(request: Request) -> Response:
    """List the APIs and features. A request of an unsupported version arrives as version 0, with no body."""
    body = request.body
    apis = {key: api for key, (api, _) in sorted(request.session.routes.items())}
    if request.version >= 3:
        for text in (body.client_software_name, body.client_software_version):
            if not _SOFTWARE.fullmatch(text):
                return {"error_code": Code.INVALID_REQUEST}
    features = {
        name: feature
        for name, feature in FEATURES.items()
        if feature.api_key in apis and feature.api_version in apis[feature.api_key].versions
    }
    return {
        "error_code": Code.UNSUPPORTED_VERSION if body is None else Code.NONE,
        "api_keys": [
            # Older librdkafka turns compression off unless Produce 0 is advertised. Kafka advertises it too.
            {
                "api_key": key,
                "min_version": 0 if key == PRODUCE_KEY else api.versions[0],
                "max_version": api.versions[-1],
            }
            for key, api in apis.items()
        ],
        "supported_features": [
            {"name": name, "min_version": feature.min_level, "max_version": feature.level}
            for name, feature in features.items()
            if feature.min_level > 0 or request.version >= LEVEL_0_SINCE
        ],
        "finalized_features_epoch": 1,  # clients keep the highest epoch's features
        "finalized_features": [
            {"name": name, "min_version_level": feature.level, "max_version_level": feature.level}
            for name, feature in features.items()
        ],
    }


HANDLERS: Handlers = {API_VERSIONS: api_versions}
