"""Copies logs with offsets: Kafka's topics and RabbitMQ's streams.

Each protocol implements `interface.Log`. Begin with `copier`, which reads the source. Its subclass in `inbound`
stores records in Plait at their original offsets. The one in `outbound` appends them to the other broker, and
keeps a mapping between the two brokers' offsets. `tombstones` repeats the deletions that compaction has hidden.
`audit` checks a copy, by its offsets (`coverage`) and by its records (`comparison`).
"""
