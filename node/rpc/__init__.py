"""RPC types that nodes send to partition and coordinator leaders.

One class declares an RPC's number, fields, result type and handler. Begin with base.py; queues.py has short
examples. node/routing/rpc_client.py finds the leader and sends the request.
"""
