"""RPCs for Kafka's consumer groups and isolation levels.

topic_logs.py runs on a partition's leader, and the other modules on a group's coordinator. node/rpc/base.py
explains the declarations.
"""
