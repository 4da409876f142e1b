"""XADD, XDEL, XTRIM and XSETID."""

from gateways.redis.table import Handlers

HANDLERS: Handlers = {}
