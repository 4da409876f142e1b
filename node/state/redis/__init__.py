"""The replicated state of a topic partition as a Redis stream."""
