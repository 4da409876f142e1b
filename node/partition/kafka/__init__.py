"""Rules that apply only to topics created through Kafka."""
