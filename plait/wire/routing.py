"""The record headers that say how a message was routed."""

EXCHANGE = "plait.exchange"
"""The exchange that a message was published to. Absent for the default exchange."""
ROUTING_KEY = "plait.routing-key"
"""The routing key. Absent if the message went through the default exchange to the queue that the key names."""
EXCHANGE_DELAY = "x-delay"
"""Milliseconds by which an `x-delayed-message` exchange delays the message."""
