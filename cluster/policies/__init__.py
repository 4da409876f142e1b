"""Policies: settings for all the queues, topics and exchanges whose names match a pattern.

They work like RabbitMQ's. Begin with `policy.py`, which defines a policy. `table.py` chooses the policy and the
operator policy for a name, and `settings.py` combines them with the settings that the client declared.
"""
