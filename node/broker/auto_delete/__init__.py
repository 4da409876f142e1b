"""Deletes the queues and subscriptions whose clients have left."""
