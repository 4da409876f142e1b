"""Commands on a topic partition as a Redis stream."""
