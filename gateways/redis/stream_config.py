"""XCFGSET."""

from gateways.redis.table import Handlers

HANDLERS: Handlers = {}
