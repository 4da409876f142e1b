"""Benchmark of a three-broker cluster."""
