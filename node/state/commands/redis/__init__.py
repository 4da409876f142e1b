"""Commands on a topic partition as a Redis stream.

Stream IDs are stored on disk with the records, which a handler cannot read. So the leader looks up the offsets
first, and passes them in the command. Begin with `stream_groups.py`.
"""
