"""Publishing to topics, queues and exchanges: batching, ordering and idempotent retries."""
