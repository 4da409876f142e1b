"""RabbitMQ's management HTTP API. It translates onto the broker facade, as the AMQP methods do."""
