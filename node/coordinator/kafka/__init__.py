"""Kafka's classic consumer groups, and offsets that span topics.

classic_coordinator.py serves JoinGroup, SyncGroup and Heartbeat, and is the place to begin. group_offsets.py
commits and fetches offsets, share_members.py tracks share groups, and group_reports.py describes groups.
"""
