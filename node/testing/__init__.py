"""What `plait serve --testing` adds to a node: a movable clock, injected faults and a journal of publishes.

None of it goes through Raft, and a broker without the flag does not import it. docs/reference/pytest-plugin.md
describes the behaviour.

Begin with controls.py, which has the operations that a test can request.
"""
