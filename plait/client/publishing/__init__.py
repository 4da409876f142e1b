"""Publishing to topics, queues and exchanges: batching, ordering and idempotent retries.

Begin with `accumulator`, which collects records into one batch per partition. A `sequencer` keeps each partition's
batches in order through retries. `leaders` connects directly to partition leaders, and `producer` is the public
API.
"""
