"""The archiver's part of tiered storage (docs/decisions/0022-tiered-storage.md).

A partition's tier changes only through an offer (`offers`). An offer can have three kinds of spans:

- new ones, for the extents that are past the local retention;
- replacements with fewer and larger extents (`merge_plan`, `merger`);
- copies of those that a restored topic uses in another cluster's folder (`borrowed`).
"""
