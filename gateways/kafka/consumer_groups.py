"""ConsumerGroupHeartbeat and ConsumerGroupDescribe (KIP-848)."""

from gateways.kafka.session import Handlers

HANDLERS: Handlers = {}
