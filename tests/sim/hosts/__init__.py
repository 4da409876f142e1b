"""Simulations of hosts with several shards."""
