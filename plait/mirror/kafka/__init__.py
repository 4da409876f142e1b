"""Mirrors Kafka's topics, with confluent-kafka."""
