"""Reads of a topic partition by offset or timestamp."""
