"""RPCs for Redis streams and strings.

A stream is one partition of a topic: begin with streams.py, then stream_groups.py. All strings share one Raft
group (strings.py). node/rpc/base.py explains the declarations.
"""
