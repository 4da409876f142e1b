"""A client's connection to the brokers: addresses, sockets, TLS, login, failover and retries.

Begin with `connection`, which does the I/O. It drives two state machines that do none: `protocol` matches
responses to requests, and `failover` chooses the next broker.
"""
