"""Topics: readers, subscriptions and consumer groups."""
