"""The archiver's part of tiered storage (docs/decisions/0022-tiered-storage.md).

A partition's *tier* is its old records, which only the archive has. It is divided into *spans*. Each span lists
its *extents*, the stored blobs of messages (`span_lists`).

The archiver changes a tier by *offering* spans to the partition; begin with `offers`. There are three kinds:

- new spans, for the extents that are past the local retention;
- replacements with fewer and larger extents (`merge_plan`, `merger`);
- copies of the spans that a restored topic still reads from another cluster's folder (`borrowed`).
"""
