"""Cluster state and policies, without I/O. The `node` package acts on their decisions.

The centre is the catalogue (`catalogue/machine.py`): the cluster's metadata, which one Raft group replicates to
every node. `model` declares its commands. `auth`, `exchanges`, `placement` and `policies` hold its tables and
their rules. `consumer_groups` and `transactions` are the state of the coordinators, which have Raft groups of
their own.
"""
