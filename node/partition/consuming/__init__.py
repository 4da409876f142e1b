"""The leader's side of consumers: deliveries, lease timeouts, pull receive and shared subscriptions.

Begin with `delivery_policy.py`, which turns the dispatcher's choices into lease commands. `lease_expiry.py` and
`orphaned_leases.py` end the leases that consumers do not settle. `pull_receive.py` serves polling consumers.
"""
