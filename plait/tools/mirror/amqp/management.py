"""Reads RabbitMQ's HTTP API, because AMQP cannot list queues, bindings or policies."""

from __future__ import annotations

import json
from base64 import b64encode
from dataclasses import replace
from http.client import HTTPException
from typing import Any
from urllib.error import HTTPError
from urllib.parse import quote
from urllib.request import Request, urlopen

from plait.tools.mirror.context import Job
from plait.tools.mirror.link import MirrorError
from plait.wire.addresses import join_address
from plait.wire.errors import Unavailable

TIMEOUT_S = 15
_PORTS = {5672: 15672, 5671: 15671}
"""The management API's usual port, by the broker's AMQP port."""


class Management:
    def __init__(self, job: Job) -> None:
        """Use the URL of --management, or else the usual management port of RabbitMQ (`job.other`)."""
        usual = [(host, _PORTS[port]) for host, port in job.other.hosts if port in _PORTS]
        self._endpoint = job.management or replace(job.other, hosts=usual, path="")
        self._broker = job.other

    def get(self, resource: str, query: str = "", name: str = "") -> Any:
        """Read a resource of the virtual host, or the one entry of it that has a `name`."""
        path = f"{resource}/{quote(self._broker.path or '/', safe='')}"
        if name:
            path += f"/{quote(name, safe='')}"
        return self.get_global(f"{path}?{query}" if query else path)

    def get_global(self, resource: str) -> Any:
        """Read a resource of the API. Raises Unavailable, or MirrorError if it is refused."""
        endpoint = self._endpoint
        login = endpoint if endpoint.user else self._broker
        credentials = f"{login.user}:{login.password}" if login.user else "guest:guest"
        scheme = "https" if endpoint.has_tls else "http"
        tls = self._broker.tls_context() if endpoint.has_tls else None
        # The API's URL may have a path prefix, with or without the final /api.
        prefix = quote(endpoint.path.removesuffix("api").strip("/"))
        path = f"{prefix}/api/{resource}".lstrip("/")
        cause = "RabbitMQ is not on its usual port, so the API's is unknown"
        for host in endpoint.hosts:
            request = Request(f"{scheme}://{join_address(*host)}/{path}")
            request.add_unredirected_header("Authorization", "Basic " + b64encode(credentials.encode()).decode())
            try:
                with urlopen(request, timeout=TIMEOUT_S, context=tls) as response:
                    return json.load(response)
            except (OSError, HTTPException, ValueError) as error:
                cause = f"{request.full_url}: {error}"
                if isinstance(error, HTTPError) and error.code < 500:
                    raise MirrorError(f"RabbitMQ's management API refused {cause}") from None
        raise Unavailable(f"RabbitMQ's management API cannot be read ({cause})")
