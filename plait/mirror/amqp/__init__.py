"""Mirrors RabbitMQ's queues and streams, with pika."""
