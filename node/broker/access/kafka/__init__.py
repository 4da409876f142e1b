"""A session's access to `node/broker/kafka/`."""
