"""The leader's side of a topic partition as a Redis stream."""
