"""Brokers with several shards, as real processes."""
