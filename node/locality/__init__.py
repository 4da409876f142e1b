"""Keeps the leaders of partitions near their clients."""
