"""Request handlers. Each calls the client's `BrokerSession`, which checks permissions, and encodes the result."""
