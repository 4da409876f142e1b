"""Simulated brokers whose clients call the broker facade on each node, as the protocol gateways do."""
