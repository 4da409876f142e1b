"""Coordinator partitions: committed offsets, consumer groups and transactions."""
