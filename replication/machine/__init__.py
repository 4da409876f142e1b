"""The replicated state machine interface and its helpers.

Begin with `interface.py`. The other modules split long work, such as a snapshot, into steps that do not block the
event loop.
"""
