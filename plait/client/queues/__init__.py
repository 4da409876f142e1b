"""Queues: consumers, pull receive, browsing, request/reply, purge and redrive.

Begin with `queue`, the public class, whose methods lead to the other modules. `consumer` has the most logic: it
buffers the messages that the broker pushes, renews their leases, and sends acks in ranges.
"""
