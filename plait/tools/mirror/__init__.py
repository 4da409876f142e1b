"""`plait mirror`: a client process that copies between Plait and another broker.

`plait mirror from URL` copies into Plait ("inbound"). `plait mirror to URL` copies back to the other broker
("outbound", or "the way back"). Topics and streams are only read; queues are emptied.

Each queue, topic or stream (a "name") goes through these steps. Begin with `engine`, which drives them.

1. The protocol's `Link` lists the source's names, and `admission` checks them.
2. The mirror claims the name in the catalogue, Plait's replicated metadata. That fences any other mirror.
3. The link copies messages, settings and consumers' positions, and `reporter` publishes the lag.
4. The operator cuts over with `plait mirror finish`: `finish_request` asks, and `finishing` decides.

`kafka`, `amqp`, `redis` and `sqs` each implement `Link`, with that protocol's usual client library.
"""
