"""RabbitMQ's definitions, for its management API and for `plait import rabbitmq`."""
