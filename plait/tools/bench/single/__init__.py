"""Benchmark of a single broker."""
