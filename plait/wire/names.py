"""Size limits of the names of topics, queues, subscriptions, groups and transactions."""

NAME_BYTES_MAX = 255
"""Maximum size of a name in UTF-8, not counting its namespace."""
QUALIFIED_NAME_BYTES_MAX = 300
"""Upper bound on the size of a name together with its namespace prefix."""
