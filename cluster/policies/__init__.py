"""Policies: settings for all the queues, topics and exchanges whose names match a pattern."""
