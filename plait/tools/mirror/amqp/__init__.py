"""Mirrors RabbitMQ's queues and streams, with pika.

Begin with `link`. `definitions` finds the queues and creates them in Plait. `queues` moves a queue's messages, and
`streams` lets `plait.tools.mirror.logs` copy a stream. `publisher` writes to RabbitMQ, for `plait mirror to`.
"""
