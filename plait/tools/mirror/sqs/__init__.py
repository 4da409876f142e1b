"""Mirrors SQS queues, with boto3.

Begin with `link`, which creates the queues and runs movers in a thread pool. A `mover` receives a batch, stores it
in the target, and deletes it at the source. `service` wraps the client of either broker.
"""
