"""Coordinator partitions: committed offsets, consumer groups and transactions.

As in Kafka, the name of a group or transaction hashes to one partition of an internal topic (registry.py). Each
partition is a Raft group. Its state is replicated, while timers and waiting requests exist only on its leader.
Begin with group_coordinator.py.
"""
