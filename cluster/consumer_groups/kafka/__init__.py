"""Kafka's classic protocol and its consumer protocol (KIP-848)."""
