"""Rules that apply only to topics created through Kafka.

`segments.py` emulates Kafka's segment boundaries for retention and compaction. `openings.py` saves a Raft round
when a Kafka transaction first writes to a partition.
"""
