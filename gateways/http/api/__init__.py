"""The JSON API under /api/v1. See docs/reference/http-api.md.

Begin with `endpoints`, which lists every route with its handler and types. `router` authenticates a request and
calls the handler with a `call.Call`. `openapi` describes the API from the same table.

A *destination* is a queue or topic. The *overview* is the broker's cached collection of statistics (*figures*)
from all nodes. A topic's *shared* subscription is consumed like a queue, and a *stream* subscription by offset,
like a Kafka group. A message is *leased* while a consumer holds it unacknowledged. `denied` fields tell the
console which actions the user may not take, and why. Docstrings of request and response types appear in the
OpenAPI description.
"""
