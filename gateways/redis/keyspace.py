"""Commands on keys of any type."""

from gateways.redis.table import Handlers

HANDLERS: Handlers = {}
