"""Consumer group membership and partition assignment.

Begin with `membership.py`, which applies the log entries of `commands.py` and asks `assignor.py` who should own
each partition. `kafka/` adds Kafka's two group protocols.
"""
