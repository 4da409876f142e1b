"""Carries one request's RPCs for many partitions to their leader's node as one message, and their responses back.

The node starts them in one turn, so their rounds of ReadIndex share the messages to its followers.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import cbor2

from plait.wire.errors import from_wire
from replication.peers.channels import ReceivedResponse, Response, error_fields
from replication.runtime.environment import Buffer
from replication.runtime.promise import Promise, all_of

BUNDLE_TAG = 102
BUNDLE_REQUESTS_MAX = 64


class Bundle:
    """The RPCs for one node. Their responses come together, so the caller must need them all."""

    def __init__(self) -> None:
        self._requests: list[tuple[list[Any], bytes]] = []
        self._responses: list[Promise[ReceivedResponse]] = []

    def add(self, head: list[Any], payload: Sequence[Buffer]) -> Promise[ReceivedResponse]:
        self._requests.append((head, b"".join(payload)))
        self._responses.append(Promise())
        return self._responses[-1]

    def send(self, call: Callable[[list[Any], Sequence[Buffer]], Promise[ReceivedResponse]]) -> None:
        if len(self._requests) == 1:
            ((head, payload),) = self._requests
            call(head, [payload]).then(self._responses[0].complete_from)
        else:
            call([BUNDLE_TAG], [cbor2.dumps(self._requests)]).then(self._hand_out)

    def _hand_out(self, done: Promise[ReceivedResponse]) -> None:
        if done.error is not None:
            for response in self._responses:
                response.reject(done.error)
            return
        _, payload = done.result()
        for response, (error, head, body) in zip(self._responses, cbor2.loads(bytes(payload)), strict=True):
            response.complete(from_wire(*error) if error else (head, memoryview(body)))


def serve_bundle(
    payload: memoryview, serve: Callable[[list[Any], memoryview], Promise[Response]]
) -> Promise[Response]:
    responses = [serve(head, memoryview(body)) for head, body in cbor2.loads(bytes(payload))]
    return all_of(responses).map(lambda _: ([], [cbor2.dumps(list(map(_row, responses)))]))


def _row(response: Promise[Response]) -> tuple[object, list[Any], bytes]:
    error = response.error
    if error is None:
        head, payload = response.result()
        return None, head, b"".join(payload)
    return error_fields(error), [], b""
