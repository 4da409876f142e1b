"""AMQP topology: virtual hosts, exchanges and bindings."""
