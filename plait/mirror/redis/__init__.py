"""Mirrors Redis streams, with redis-py."""
