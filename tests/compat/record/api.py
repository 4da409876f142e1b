"""Print the public surface of the release."""

import ast
import dataclasses
import inspect
import json
from typing import get_args

import plait
from cluster.admission.outcomes import Reason
from cluster.transactions.table import FENCED
from plait import blocking, pytest_plugin, testing
from plait.client.messages.delivery import DeliveryOptions
from plait.client.topics.shared_subscription import SharedOptions
from plait.config import settings
from plait.wire.headers import dead_letters as deaths
from plait.wire.headers import delivery
from tests.compat import surface

INTERNAL = {"committed", "failed", "holds", "lease", "lost", "reconcile", "uncommitted"}
"""Undocumented members through which the SDK's classes call each other."""
CONSTRUCTED_BY_USERS = ("connect", "Message", "Filter", "PlaitError")


def public_members(cls: type) -> dict:
    if issubclass(cls, Exception) and cls is not plait.PlaitError:
        return {}
    constructed = cls.__name__ in CONSTRUCTED_BY_USERS or dataclasses.is_dataclass(cls)
    hidden = INTERNAL if constructed else INTERNAL | {"__init__"}
    return {name: value for name, value in surface.members(cls).items() if name not in hidden}


classes = [getattr(plait, name) for name in plait.__all__]
classes += [DeliveryOptions, SharedOptions, deaths.Death, delivery.Delivery]
classes += [settings.Settings, settings.Storage, settings.Log]
classes += [getattr(blocking, name) for name in blocking.__all__]
classes += [getattr(module, name) for module in (pytest_plugin, testing) for name in module.__all__]

nodes = surface.syntax_nodes()
reasons = [
    key.value for call in nodes if isinstance(call, ast.Call) for key in call.keywords if key.arg == "reason"
]
headers = {text for name, text in vars(delivery).items() if name.isupper() and isinstance(text, str)}
channels = [
    "partition",
    "catalogue",
    "founding",
    "ending",
    "consumers",
    "deliveries",
    "space",
    "status",
    "snapshot",
    *("catch-up", "catalogue-version", "pubsub", "replies", "overview", "announce"),
    *("exclusive-owner", "quotas", "clock", "catalogue-copy", "shard", "reach"),
    *("cut", "restores", "archiver", "temporary-queues", "lead"),
    *("load", "catalogue-term", "delays", "pubsub-interest", "cpu-use", "busy"),
]
api = {
    "exports": {
        "plait": plait.__all__,
        "plait.blocking": blocking.__all__,
        "plait.wire": [],
        "plait.version": ["__version__"],
        "plait.cli.main": ["main"],
        "plait.pytest_plugin": ["plait_broker", "plait_broker_process", "plait_cluster", *pytest_plugin.__all__],
        "plait.testing": testing.__all__,
        "plait.otel": ["instrument", "uninstrument", "process_span"],
    },
    "classes": {
        f"{cls.__module__}:{cls.__name__}": public_members(cls) for cls in classes if inspect.isclass(cls)
    },
    "overloads": surface.subscribe_overloads(),
    "commands": surface.commands(),
    "settings": {each.key: [each.flag, each.variable] for each in settings.fields()},
    "errors": surface.errors(),
    "error details": surface.error_details(),
    "log events": surface.log_events(),
    "strings": {
        "loggers": sorted(surface.strings(call.args[0] for call in surface.calls("get_logger") if call.args)),
        "log fields": ["left_out", "node_id"],
        "error reasons": sorted(surface.strings(reasons) | set(get_args(Reason))),
        "headers": sorted({*headers, deaths.PREFIX, "earlier", "unseen"}),
        "metrics": sorted(surface.strings(call.args[0] for call in surface.calls("Metric"))),
        "peer channels": channels,
        "setting values": ["block", "compact,delete"],
        "stored": [FENCED, "plait.subscriptions"],
    },
}
print(json.dumps(api))
