"""Reading and consuming: subscriptions, consumers, consumer groups and offsets."""
