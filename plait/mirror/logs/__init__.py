"""Copies logs with offsets: Kafka's topics and RabbitMQ's streams.

Each protocol implements `interface.Log`. Begin with `copier`, which reads the source. Its subclass in `inbound`
stores records in Plait at their original offsets. The one in `outbound` appends them to the other broker, and
keeps a mapping between the two brokers' offsets. `comparison` checks a copy, and `sizes` serves the dry run.
"""
