"""Cluster state and policies, without I/O. The `node` package acts on their decisions."""
