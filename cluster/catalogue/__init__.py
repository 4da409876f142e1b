"""The replicated cluster metadata and its state machine.

Every node has a replica of the catalogue. Begin with `machine.py`, which passes each committed command to one of
the tables in the other modules. A command must give the same result on every replica, and when a later release
replays it.
"""
