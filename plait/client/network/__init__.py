"""A client's connection to the brokers: addresses, sockets, TLS, login, failover and retries."""
