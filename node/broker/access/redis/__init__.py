"""A session's access to `node/broker/redis/`.

The modules check rights and add the namespace to names, for `keys` and strings, `streams` and `pubsub`.
"""
