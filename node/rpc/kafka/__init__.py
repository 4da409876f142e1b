"""RPCs for Kafka's consumer groups and isolation levels."""
