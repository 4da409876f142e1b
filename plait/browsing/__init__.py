"""Searches and decodes stored messages for people to read. The HTTP API and the command line share it.

Begin with `scan`, which builds a page by merging one `partition_scan` for each partition. The caller supplies the
reads, as a `source`. `search` matches records, `cursor` encodes where the next page starts, and `fields` decodes a
record's headers for display. `jobs` reads the name of a job, and words what the broker reports about it.
"""
