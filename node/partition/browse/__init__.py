"""Peek, pending leases and message trace, which consume nothing.

Begin with `browser.py`, which serves the requests. `cursor.py` decides which records a peek reads next, and
`trace.py` reports one message's history.

`shared` is the replicated state of a queue or shared subscription (node/delivery/). A subscription's `window`
stores the states of its unsettled records, from offset `floor` to `end`. Records from `end` on were never
delivered, and have no stored state. A record is "reserved" once the leader has picked it for a lease or an
eviction that the replicated state does not show yet.
"""
