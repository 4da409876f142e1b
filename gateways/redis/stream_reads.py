"""XRANGE, XREVRANGE, XLEN and XREAD."""

from gateways.redis.table import Handlers

HANDLERS: Handlers = {}
