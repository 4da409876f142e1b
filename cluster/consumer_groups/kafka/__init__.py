"""Kafka's classic protocol and its consumer protocol (KIP-848).

In `classic.py`, one member assigns the partitions, and the coordinator stores the result. In
`consumer_protocol.py`, the coordinator assigns them, as it does for native groups.
"""
