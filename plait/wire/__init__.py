"""Formats shared by the SDK and the server: record batches, native frames and messages. No I/O."""

from __future__ import annotations

Buffer = bytes | bytearray | memoryview
"""Bytes in any form; a memoryview must be one-dimensional, of single bytes and contiguous."""
