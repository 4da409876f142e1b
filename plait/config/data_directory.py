"""Names of a host's files that its nodes share with their supervisor, or with the pytest plugin."""

SHARDS_FOLDER = "shards"
"""Has the data directory of each shard other than the first, under the shard's number."""
TESTING_LOGS_VARIABLE = "_PLAIT_TESTING_LOGS"
"""Names the directory through which the nodes of `plait_cluster` share their clock and faults."""
