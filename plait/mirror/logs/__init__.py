"""Copies logs with offsets: Kafka's topics and RabbitMQ's streams."""
