"""The AMQP encodings that stay in stored messages, so that the gateway and client tools both read them."""
