"""Actors and the interfaces to time, disk and network.

Begin with `environment.py`, which declares those interfaces. `real.py` implements them on the operating system. A
node's state lives in actors (`actor.py`), which answer through promises (`promise.py`). Their work is batched in
turns (`turn.py`).
"""
