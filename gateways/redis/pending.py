"""Pending entries: XACK, XPENDING, XCLAIM, XAUTOCLAIM and XNACK."""

from gateways.redis.table import Handlers

HANDLERS: Handlers = {}
