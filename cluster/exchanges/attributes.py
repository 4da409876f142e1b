"""Text attributes of fanout exchanges and their bindings, such as SNS tags and filter policies.

Unlike arguments, attributes can change and are not part of an exchange's or binding's identity.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import cbor2

from plait.wire.errors import LimitReached
from replication.machine.interface import Steps

OWNER_BYTES_MAX = 64 << 10
"""Maximum encoded size of the attributes of one exchange or binding."""
TOTAL_BYTES_MAX = 16 << 20
"""Maximum encoded size of all such attributes in a cluster."""

Owner = tuple[str, str, str]
"""(virtual host, exchange, bound queue). The queue is empty for the exchange itself."""


class RoutingAttributes:
    def __init__(self) -> None:
        self._values: dict[Owner, dict[str, str]] = {}
        self._encoded: dict[Owner, bytes] = {}
        self._total_bytes = 0

    def get(self, owner: Owner) -> Mapping[str, str]:
        return self._values.get(owner, {})

    def values_of(self, attribute: str) -> list[str]:
        return [values[attribute] for values in self._values.values() if attribute in values]

    def merged(self, owner: Owner, changes: Mapping[str, str | None], scale: int) -> dict[str, str]:
        """Return the attributes after `changes`, in which None removes one. Raises LimitReached.

        `scale` multiplies TOTAL_BYTES_MAX. It depends on the cluster's feature level.
        """
        combined = {**self.get(owner), **changes}
        values = {name: value for name, value in sorted(combined.items()) if value is not None}
        size_bytes = len(_encode(owner, values))
        if size_bytes > OWNER_BYTES_MAX:
            raise LimitReached(
                f"attributes of {size_bytes:,} bytes: an exchange or binding has at most {OWNER_BYTES_MAX:,}; "
                "nothing was changed",
                reason="exchange_attributes",
            )
        limit = scale * TOTAL_BYTES_MAX
        others_bytes = self._total_bytes - len(self._encoded.get(owner, b""))
        if values and others_bytes + size_bytes > limit:
            raise LimitReached(
                f"a cluster has at most {limit:,} bytes of exchange and binding attributes; nothing was "
                "changed: delete some first",
                reason="exchange_attributes",
            )
        return values

    def put(self, owner: Owner, values: dict[str, str]) -> None:
        self.drop(owner)
        if values:
            self._values[owner] = values
            encoded = _encode(owner, values)
            self._encoded[owner] = encoded
            self._total_bytes += len(encoded)

    def drop(self, owner: Owner) -> None:
        self._values.pop(owner, None)
        self._total_bytes -= len(self._encoded.pop(owner, b""))

    def encoded(self) -> list[bytes]:
        """Return each owner's attributes encoded as CBOR, for the catalogue snapshot."""
        return list(self._encoded.values())

    def load(self, encoded: Sequence[bytes]) -> Steps[None]:
        """Fill an empty table from the result of `encoded`."""
        for vhost, exchange, queue, values in map(cbor2.loads, encoded):
            self.put((vhost, exchange, queue), values)
            yield


def _encode(owner: Owner, values: dict[str, str]) -> bytes:
    return cbor2.dumps([*owner, values])
