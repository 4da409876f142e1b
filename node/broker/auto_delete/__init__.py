"""Deletes the queues and subscriptions whose clients have left.

`exclusive_queues` deletes the queues of closed connections, and `ephemeral_subscriptions` the non-durable
subscriptions without consumers. `dead_letter_drain` delays a deletion while dead letters have yet to move.
"""
