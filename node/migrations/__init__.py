"""One-time conversions of data that older releases stored. Each runs by itself, and resumes after a failure.

`priorities` restores AMQP priorities that were scaled down. `redis_strings` moves strings out of the catalogue.
`gap_limit` lifts a partition's limit on removed ranges.

Old log entries are not converted: the state machines replay them, by rules that are marked "Replay only".
"""
