"""The lock scripts of redis-py."""

from gateways.redis.table import Handlers

HANDLERS: Handlers = {}
