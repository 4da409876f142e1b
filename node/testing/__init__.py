"""What `plait serve --testing` adds to a node: a movable clock, injected faults and a journal of publishes.

None of it is replicated, and a broker without the flag does not import it. docs/guides/testing.md describes the
behaviour.
"""
