"""Formats shared by the SDK and the server: record batches, native frames and messages. No I/O.

`batch` is how records are sent and stored, and `headers` has the record headers that the broker interprets.
`native` is Plait's own protocol, and `errors` its error codes. `backup` and `mirror` are what those tools exchange
with a cluster, and `mapping` stores other protocols' messages as records. The other modules hold rules that both
sides must agree on, such as names, filters and partitioning.
"""

from __future__ import annotations

Buffer = bytes | bytearray | memoryview
"""Bytes in any form; a memoryview must be one-dimensional, of single bytes and contiguous."""
