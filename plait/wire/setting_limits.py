"""Limits of queue and topic settings that clients need too."""

DELIVERIES_MAX = 1_000_000
QUANTITY_MAX = 2**60
"""Upper bound for numeric settings that have no specific maximum."""
RECORD_BYTES_MAX = 64 * 1_048_576
"""Highest configurable record size limit."""
REPLICAS_MAX = 7
"""Maximum replication factor. Must not exceed the placement package's `INITIAL_REPLICAS_MAX`."""
PARTITIONS_MAX = 4_096
"""Maximum partitions per topic or queue. Each is a Raft group, and a node opens those of a new topic together."""
RATE_LIMITS = ("max_deliver_records_per_s", "max_deliver_records_per_key_per_s")
"""The settings of a queue or shared subscription that limit its deliveries, and can be fractions."""
RATE_MIN_PER_S = 0.000001
"""The lowest delivery rate limit, which is one message in 11.6 days."""
