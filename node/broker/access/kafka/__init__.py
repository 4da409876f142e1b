"""A session's access to `node/broker/kafka/`.

Each module checks rights and ACLs, adds the namespace to names, and calls the module of the same name there.
"""
