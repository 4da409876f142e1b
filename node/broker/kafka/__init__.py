"""The operations that only Kafka clients use."""
