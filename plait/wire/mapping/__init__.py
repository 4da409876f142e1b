"""How the messages and names of other protocols are stored. The gateways and `plait mirror` share it.

Plait stores every message as a Kafka-style record: a key, a value and headers. `amqp`, `redis` and `sqs` each
convert one protocol's messages, and keep what has no place in a record in headers with that protocol's prefix.
`redis_keys` converts Redis keys to topic names. The modules are independent, and do no I/O.
"""
