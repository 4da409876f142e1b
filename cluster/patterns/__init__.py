"""Users' regular expressions, matched with bounded work (docs/decisions/0019-patterns.md).

A pattern must not stall a node, and replicas must agree on its result, so a timeout cannot decide a match. Begin
with `pattern.py`. It has `structure.py` parse a pattern into a tree, estimates how much work a name can cause, and
chooses one of three matchers:

1. The `regex` library, if the work is certain to be little. This is the usual case.
2. Otherwise `positions.py`, which needs no backtracking and counts its steps.
3. That cannot handle backreferences and atomic groups. For those the library gets a short time, and if that runs
   out, `backtracking.py` decides, also in counted steps.
"""
