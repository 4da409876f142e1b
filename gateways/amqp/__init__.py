"""The AMQP 0-9-1 gateway, for clients written for RabbitMQ."""
