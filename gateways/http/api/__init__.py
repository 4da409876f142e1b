"""The JSON API under /api/v1. See docs/reference/http-api.md."""
