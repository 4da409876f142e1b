"""Log entry encoding, and the decoding, validation and filtering of record batches.

Begin with `entries.py`, which defines what a partition's Raft log holds. On the way in, a batch passes
`validation.py` and `delivery_options.py`. On the way out, `cache.py` decodes it, and `tiered_log.py` finds it on
the local disk or in the archive.
"""
