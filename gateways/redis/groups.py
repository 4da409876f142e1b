"""XGROUP and XREADGROUP."""

from gateways.redis.table import Handlers

HANDLERS: Handlers = {}
