"""A session's access to `node/broker/redis/`."""
