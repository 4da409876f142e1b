"""Queues: consumers, pull receive, browsing, request/reply, purge and redrive."""
