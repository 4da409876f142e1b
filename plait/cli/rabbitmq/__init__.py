"""The import of a RabbitMQ definitions export."""
