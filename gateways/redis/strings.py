"""Small strings."""

from gateways.redis.table import Handlers

HANDLERS: Handlers = {}
