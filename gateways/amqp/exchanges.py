"""exchange.declare, delete, bind and unbind, and queue.bind and unbind."""

from __future__ import annotations

from gateways.amqp.channel import Handlers

HANDLERS: Handlers = {}
