"""Builds the OpenAPI 3.1 description from the routes and their types."""

from __future__ import annotations

import re

import msgspec

from gateways.http.api.call import BODY_METHODS, PREFIX, Endpoint, Json, Routes
from gateways.http.api.responses import Error
from plait.version import __version__

WIDE_INTEGERS = (
    *("timestamp_ms", "published_ms", "expires_at_ms", "until_ms", "enqueued_ms", "started_ms", "due_ms"),
    *("lease_id", "committed", "priority"),
)
"""Response fields that can exceed 2^53 - 1, and are strings then."""
NAMESPACE = {
    "name": "namespace",
    "in": "query",
    "description": "Run the request in this namespace.",
    "schema": {"type": "string"},
}


def describe(routes: Routes) -> Json:
    endpoints = [each for methods in routes.values() for each in methods.values()]
    requests = [*dict.fromkeys(each.request for each in endpoints if each.request)]
    types = [*dict.fromkeys([Error, *requests, *(each.response for each in endpoints)])]
    references, components = msgspec.json.schema_components(types, ref_template="#/components/schemas/{name}")
    schemas = dict(zip(types, references, strict=True))
    for name in components.keys() - {each.__name__ for each in requests}:
        _widen(components[name].get("properties", {}))
    paths = {
        f"/{path}": {
            method.lower(): _operation(method, path, each, schemas, components) for method, each in methods.items()
        }
        for path, methods in routes.items()
    }
    return {
        "openapi": "3.1.0",
        "info": {"title": "Plait HTTP API", "version": __version__},
        "servers": [{"url": PREFIX.rstrip("/")}],
        "security": [{"basic": []}, {"bearer": []}, {}],
        "paths": paths,
        "components": {
            "schemas": components,
            "securitySchemes": {name: {"type": "http", "scheme": name} for name in ("basic", "bearer")},
        },
    }


def _operation(method: str, path: str, endpoint: Endpoint, schemas: dict[object, Json], components: Json) -> Json:
    parameters: list[Json] = [
        {"name": name, "in": "path", "required": True, "schema": {"type": "string", "minLength": 1}}
        for name in re.findall(r"{(\w+)}", path)
    ]
    operation: Json = {
        "operationId": "_".join([method.lower(), *re.findall(r"\w+", path)]),
        "summary": endpoint.summary,
        "tags": ["subscriptions" if "subscriptions" in path else path.partition("/")[0]],
        "parameters": parameters,
        "responses": {
            "200": {"description": "Success"} | _content(schemas[endpoint.response]),
            "default": {"description": "Failure"} | _content(schemas[Error]),
        },
    }
    if endpoint.request and method in BODY_METHODS:
        operation["requestBody"] = {"required": True} | _content(schemas[endpoint.request])
    elif endpoint.request:
        query = components[schemas[endpoint.request]["$ref"].rpartition("/")[2]]["properties"]
        parameters += [{"name": name, "in": "query", "schema": schema} for name, schema in query.items()]
    if endpoint.is_public:
        return operation | {"security": []}
    parameters.append(NAMESPACE)
    return operation


def _content(schema: Json) -> Json:
    return {"content": {"application/json": {"schema": schema}}}


def _widen(properties: Json) -> None:
    digits = {"type": "string", "pattern": "^-?[0-9]+$"}
    for name in properties.keys() & WIDE_INTEGERS:
        properties[name] = {"anyOf": [properties[name], digits]}
    if "limits" in properties:
        properties["limits"]["additionalProperties"] = {"anyOf": [{"type": "integer"}, digits]}
