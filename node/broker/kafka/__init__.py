"""The operations that only Kafka clients use.

`topic_logs` serves fetches, and `transactional_producers` transactions. `classic_groups`, `consumer_groups`
(KIP-848 and offsets) and `share_groups` (KIP-932) validate requests and pass them to a group's coordinator.
Produce requests take the common path, in `node/broker/publisher.py`.
"""
