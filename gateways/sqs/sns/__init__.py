"""SNS topics that fan out to SQS queues.

A topic is a fanout exchange, and a subscription is its binding to a queue. Begin with `publish`, which
validates a message (`notification`), applies each subscription's `filter_policy`, and stores a copy in each
queue.

`topology.refresh` updates this node's copy of the cluster's metadata. A *stored name* includes the client's
region, if `--sqs-region` keeps regions apart. `retrying` repeats a handler during a leader election.
"""
