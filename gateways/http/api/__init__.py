"""The JSON API under /api/v1. See docs/reference/http-api.md.

Begin with `endpoints`, which lists every route with its handler and types. `router` authenticates a request and
calls the handler with a `call.Call`. `openapi` describes the API from the same table.
"""
