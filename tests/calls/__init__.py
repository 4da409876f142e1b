"""Counts the Python calls that brokers make per request. Unlike times, the counts repeat on a busy machine."""
