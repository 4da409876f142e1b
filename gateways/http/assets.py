"""The console's files in static/. They are read for each request, so an idle broker holds none in memory."""

from __future__ import annotations

import re
from collections.abc import Callable

from gateways.common.http.messages import HttpResponse
from gateways.common.http.responses import Refusal, response
from replication.runtime.environment import Tasks

CONTENT_TYPES = {
    "html": "text/html; charset=utf-8",
    "js": "text/javascript; charset=utf-8",
    "mjs": "text/javascript; charset=utf-8",
    "css": "text/css; charset=utf-8",
    "json": "application/json",
    "svg": "image/svg+xml",
    "png": "image/png",
    "md": "text/plain; charset=utf-8",
    "txt": "text/plain; charset=utf-8",
}
_NAME = re.compile(r"(?:[\w-]+/)*[\w-][\w.-]*\.(\w+)", re.ASCII)
"""Folder names have no dots, so a name cannot leave static/."""


async def read_asset(tasks: Tasks, read_file: Callable[[str], bytes | None], name: str) -> HttpResponse:
    """Raises Refusal if there is no such file."""
    match = _NAME.fullmatch(name)
    if match and match[1] in CONTENT_TYPES:
        body = await tasks.offload("http", lambda: read_file(name))
        if body is not None:
            return response(200, CONTENT_TYPES[match[1]], body)
    raise Refusal(404, "not_found", f"the console has no file {name!r:.300}")
