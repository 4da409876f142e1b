"""Topics: subscriptions, compaction and transactions."""
