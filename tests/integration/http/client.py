"""A minimal client of the HTTP API."""

import base64
import http.client
import json
import time
from contextlib import closing
from typing import Any, NamedTuple

WAIT_S = 60


class Reply(NamedTuple):
    status: int
    body: Any
    headers: http.client.HTTPMessage

    @property
    def refusal(self):
        return self.status, self.body.get("code")


class Api:
    def __init__(self, address, headers=None):
        self.address = address
        self._headers = headers or {}

    def as_user(self, user, password):
        credentials = base64.b64encode(f"{user}:{password}".encode()).decode()
        return Api(self.address, {"Authorization": f"Basic {credentials}"})

    def with_token(self, token):
        return Api(self.address, {"Authorization": f"Bearer {token}"})

    def request(self, method, path, body=None, headers=None):
        """A path without a leading slash is under /api/v1/."""
        data = json.dumps(body) if isinstance(body, dict) else body
        content = {"Content-Type": "application/json"} if method == "POST" else {}
        target = path if path.startswith("/") else f"/api/v1/{path}"
        with closing(http.client.HTTPConnection(self.address, timeout=WAIT_S)) as connection:
            connection.request(method, target, data, content | self._headers | (headers or {}))
            response = connection.getresponse()
            data = response.read()
        is_json = data and response.headers["Content-Type"] == "application/json"
        return Reply(response.status, json.loads(data) if is_json else data, response.headers)

    def get(self, path):
        return self._ok("GET", path, None)

    def post(self, path, **body):
        return self._ok("POST", path, body)

    def patch(self, path, **body):
        return self._ok("PATCH", path, body)

    def put(self, path, **body):
        return self._ok("PUT", path, body)

    def delete(self, path):
        return self._ok("DELETE", path, None)

    def get_when(self, path, condition):
        deadline_s = time.monotonic() + WAIT_S
        while not condition(found := self.get(path)):
            assert time.monotonic() < deadline_s, found
            time.sleep(0.1)
        return found

    def _ok(self, method, path, body):
        reply = self.request(method, path, body)
        assert reply.status == 200, reply.body
        return reply.body


def wait_for_checkpoint(api):
    """Wait for one that began after this call."""
    before = api.get_when("archive", lambda found: found["archives"])["archives"][0]["checkpoint"]
    api.get_when("archive", lambda found: found["archives"][0]["checkpoint"] > before + 1)
