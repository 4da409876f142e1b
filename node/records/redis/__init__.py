"""The IDs of Redis stream entries."""
