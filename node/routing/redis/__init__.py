"""Routing of appends to Redis streams."""
