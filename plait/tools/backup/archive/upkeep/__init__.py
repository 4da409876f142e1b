"""Deletes what has expired and looks for damage, a little after each checkpoint.

A *round* begins about once an hour (`rounds`):

1. `expiry` deletes the checkpoints that are too old.
2. After the next checkpoint, `references` collects the packs that the kept checkpoints need.
3. `sweep` goes through the listing, a few pages at a time. It deletes packs, and notes missing ones.

Meanwhile `scrub` reads the objects, to find changed ones. The rule for every deletion is in `deletion`.
"""
