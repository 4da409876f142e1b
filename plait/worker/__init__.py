"""`plait.Worker`: runs decorated functions on the messages of queues and shared subscriptions."""
