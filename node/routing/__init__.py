"""Routing of publishes, consumers and RPCs to the local or remote leader.

A client may connect to any node. Each kind of request has a sender, which finds the leader and retries after a
failover, and a receiver on the leader's node:

- Publishes go from publish_forwarder.py to rpc_server.py.
- RPCs go from rpc_client.py to rpc_server.py.
- Consumers attach from consumer_proxy.py to remote_consumers.py.

Begin with rpc_client.py, the simplest. accumulator.py, fanout.py and publish_merger.py batch single messages
before they are forwarded.
"""
