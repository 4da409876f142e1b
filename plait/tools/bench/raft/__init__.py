"""Benchmark of the Raft replication layer."""
