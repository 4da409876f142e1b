"""Replicated state of the transaction coordinator.

Begin with `table.py`, which applies the log entries of `commands.py` and decides each transaction's outcome.
`serials.py` orders a producer's transactions, and with `fences.py` a participant rejects the late requests of one
that has ended.
"""
