"""The leader's side of consumers: deliveries, lease timeouts, pull receive and shared subscriptions.

Begin with `delivery_policy.py`, which turns the dispatcher's choices into lease commands. `lease_expiry.py` and
`orphaned_leases.py` end the leases that consumers do not settle. `pull_receive.py` serves polling consumers.

`shared` is the replicated state of a queue or shared subscription (node/delivery/). A subscription's `window`
stores the states of its unsettled records, from offset `floor` to `end`. Records from `end` on were never
delivered, and have no stored state. A record is "reserved" once the leader has picked it for a lease or an
eviction that the replicated state does not show yet.

A "turn" is one pass of the leader over its waiting requests.
"""
