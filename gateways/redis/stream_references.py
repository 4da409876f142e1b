"""XDELEX and XACKDEL."""

from gateways.redis.table import Handlers

HANDLERS: Handlers = {}
