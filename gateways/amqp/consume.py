"""basic.consume, get, ack, nack, reject, recover, cancel and qos."""

from __future__ import annotations

from gateways.amqp.channel import Handlers

HANDLERS: Handlers = {}
