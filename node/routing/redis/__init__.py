"""Routing of appends to Redis streams. stream_appender.py batches the XADDs of all clients for each leader."""
