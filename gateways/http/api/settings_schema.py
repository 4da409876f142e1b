"""JSON Schemas of settings, derived from their declarations. The console builds its forms from them.

The broker validates settings itself, so the request types here accept any object.
"""

from __future__ import annotations

import ast
import inspect
from collections.abc import Collection
from dataclasses import fields
from itertools import pairwise
from typing import Annotated, Any, get_type_hints

import msgspec
from msgspec import Meta

from cluster.model import subscription_settings
from cluster.model.subscription_settings import SubscriptionSettings
from cluster.model.topic_settings import SUBSCRIPTION_ONLY, IntegerCheck, QueueSettings, TopicSettings
from cluster.policies.policy import IGNORED_KEYS, IMPORTED_KEYS, KEYS
from gateways.http.api.call import Json
from plait.wire.quotas import QUOTAS

GATEWAY_SETTINGS = ("exclusive", "dead_letter_namespace", "attributes")
"""Settings that belong to a client's connection or protocol, which the API neither offers nor accepts."""


def _descriptions(settings: type) -> dict[str, str]:
    """Return the docstring of each field, which Python keeps only in the source."""
    try:
        [declaration] = ast.parse(inspect.getsource(settings)).body
    except OSError:  # installed without source files
        return {}
    descriptions = {}
    for field, following in pairwise(ast.iter_child_nodes(declaration)):
        if isinstance(field, ast.AnnAssign) and isinstance(following, ast.Expr):  # a field and its docstring
            docstring = ast.literal_eval(following.value)
            line = " ".join(docstring.split())
            # The console shows this text, so Python's None becomes the ordinary word "none".
            line = line.replace("None", "none")
            line = line.replace(". none", ". None")  # after a full stop, it gets its capital back
            descriptions[ast.unparse(field.target)] = line
    return descriptions


def _properties(settings: type, omitted: Collection[str] = ()) -> Json:
    hints = get_type_hints(settings)
    descriptions = _descriptions(settings)
    properties = {}
    for field in fields(settings):
        if field.name not in omitted:
            # A client gives a subscription's filter as a JSON object, and not as the `Filter` that is stored.
            field_type = (Json | None) if field.name == "filter" else hints[field.name]
            schema = msgspec.json.schema(field_type)
            check = field.metadata["check"]
            if isinstance(check, IntegerCheck):
                schema |= {"minimum": check.low, "maximum": check.high, "x-unit": check.unit}
            description = descriptions.get(field.name, "")
            properties[field.name] = schema | {"default": field.default, "description": description}
    return properties


def _or_text(schema: Json) -> Json:
    """A duration or a size may also be text, such as 1h30m or 1GiB."""
    if not schema.get("x-unit", "").startswith(("milliseconds", "bytes")):
        return schema
    variants = schema.get("anyOf") or [{"type": schema["type"]}]
    others = {keyword: value for keyword, value in schema.items() if keyword != "type"}
    return others | {"anyOf": [*variants, {"type": "string"}]}


def _object(properties: Json) -> Meta:
    properties = {name: _or_text(schema) for name, schema in properties.items()}
    return Meta(extra_json_schema={"properties": properties, "additionalProperties": False})


def _quota(name: str) -> Json:
    _, _, last_word = name.rpartition("_")
    unit = "bytes per second" if name.endswith("_bytes_per_s") else last_word
    return msgspec.json.schema(int | None) | {"minimum": 0, "default": None, "x-unit": unit}


_SUBSCRIPTION = _properties(SubscriptionSettings)
QueueValues = Annotated[dict[str, Any], _object(_properties(QueueSettings, GATEWAY_SETTINGS))]
TopicValues = Annotated[dict[str, Any], _object(_properties(TopicSettings, GATEWAY_SETTINGS + SUBSCRIPTION_ONLY))]
SubscriptionValues = Annotated[dict[str, Any], _object(_SUBSCRIPTION)]
SubscriptionChanges = Annotated[
    dict[str, Any], _object({name: _SUBSCRIPTION[name] for name in subscription_settings.CHANGEABLE})
]
_SETTINGS = _properties(TopicSettings) | _properties(QueueSettings)


def _policy_key(name: str) -> Json:
    """Return the schema of a policy's key: its own, or else that of the setting with the same name.

    It has no default, because a policy that omits a key differs from one that sets it to any value.
    """
    schema = dict(KEYS[name].values.schema or _SETTINGS.get(name, {}))
    schema.pop("default", None)
    return schema | {"deprecated": name in IGNORED_KEYS or name in IMPORTED_KEYS}


PolicyDefinition = Annotated[dict[str, Any], _object({name: _policy_key(name) for name in KEYS})]
QuotaLimits = Annotated[dict[str, Any], _object({name: _quota(name) for name in QUOTAS})]
