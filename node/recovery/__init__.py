"""Offline recovery from a lost quorum or damaged storage.

`plait recover` replays the surviving logs (replay.py), makes the states agree with each other (repair.py), and
writes them as a new one-node cluster. Begin with rebuild.py, which runs these steps.
"""
