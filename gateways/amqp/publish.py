"""basic.publish."""

from __future__ import annotations

from gateways.amqp.channel import Handlers

HANDLERS: Handlers = {}
