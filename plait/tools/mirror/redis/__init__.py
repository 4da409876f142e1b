"""Mirrors Redis streams, with redis-py.

Begin with `link`. `stream` copies one stream's entries with their IDs, `groups` its consumer groups, and `server`
wraps the connection to either broker.
"""
