"""XINFO."""

from gateways.redis.table import Handlers

HANDLERS: Handlers = {}
