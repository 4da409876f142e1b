"""Delivery rate limits, which hold for a whole queue or shared subscription, or for each of its keys.

The leader of partition 0 keeps a limit's token buckets (`buckets.py`). The leader of each partition borrows tokens
from it, which are called *permits* there (`permits.py`), and leases one record for each. `limiter.py` joins both
to the dispatcher, so begin with it. A limit for all records is a limit per key that has only the key ALL_RECORDS.

Nothing of this is replicated, and a partition without a limit has none of it.
"""
