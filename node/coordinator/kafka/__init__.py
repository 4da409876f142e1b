"""Kafka's classic consumer groups, and offsets that span topics."""
