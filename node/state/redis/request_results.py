"""The results of recent stream group commands, so that a command that is sent again is applied once."""

from __future__ import annotations

from collections import OrderedDict
from typing import Any

import cbor2

from node.state.forward_dedup import NODE_BITS, ForwardId

REQUESTS_MAX = 8_192
RESULTS_BYTES_MAX = 2 << 20
REQUEST_MS_MAX = 60_000
"""How long a result is remembered. No request is retried for this long."""


class RequestResults:
    """Encoded results by (incarnation, request number), oldest first."""

    def __init__(self) -> None:
        self._applied_ms: OrderedDict[ForwardId, int] = OrderedDict()
        self._results: OrderedDict[ForwardId, bytes] = OrderedDict()  # of the latest requests in `_applied_ms`
        self._size_bytes = 0
        self._forgotten: dict[int, ForwardId] = {}  # by node, the highest request that left `_applied_ms`

    def may_be_applied(self, request: ForwardId) -> bool:
        return request in self._applied_ms or request <= self._forgotten.get(request[0] >> NODE_BITS, (0, 0))

    def result(self, request: ForwardId) -> Any:
        """Return a request's result, or None if it is not remembered."""
        encoded = self._results.get(request)
        return None if encoded is None else cbor2.loads(encoded)

    def record(self, request: ForwardId, result: Any, now_ms: int) -> None:
        if request in self._applied_ms:
            return
        self._applied_ms[request] = now_ms
        self._results[request] = encoded = cbor2.dumps(result)
        self._size_bytes += len(encoded)
        applied_ms = self._applied_ms
        while len(applied_ms) > REQUESTS_MAX or next(iter(applied_ms.values())) < now_ms - REQUEST_MS_MAX:
            oldest, _ = applied_ms.popitem(last=False)
            node = oldest[0] >> NODE_BITS
            self._forgotten[node] = max(oldest, self._forgotten.get(node, oldest))
            self._size_bytes -= len(self._results.pop(oldest, b""))
        while self._size_bytes > RESULTS_BYTES_MAX:
            self._size_bytes -= len(self._results.popitem(last=False)[1])

    def snapshot(self) -> list[Any]:
        rows = [[*request, when_ms, self._results.get(request)] for request, when_ms in self._applied_ms.items()]
        return [rows, sorted(self._forgotten.values())] if rows else []

    @classmethod
    def restored(cls, snapshot: list[Any]) -> RequestResults:
        table = cls()
        rows, forgotten = snapshot or ((), ())
        for incarnation, number, when_ms, encoded in rows:
            table._applied_ms[incarnation, number] = when_ms
            if encoded is not None:
                table._results[incarnation, number] = encoded
                table._size_bytes += len(encoded)
        table._forgotten = {incarnation >> NODE_BITS: (incarnation, number) for incarnation, number in forgotten}
        return table
