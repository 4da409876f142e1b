"""The classic consumer group protocol, and group administration."""

from gateways.kafka.session import Handlers

HANDLERS: Handlers = {}
