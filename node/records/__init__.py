"""Log entry encoding, and the decoding, validation and filtering of record batches.

Begin with `entries.py`, which defines what a partition's Raft log holds. On the way in, a batch passes
`validation.py` and `delivery_options.py`. On the way out, `cache.py` decodes it, and `tiered_log.py` finds it on
the local disk or in the archive.

A large compressed batch is decoded in "sections". Decoding is first tried on the event loop with a low limit on
the decompressed size, and then in a thread with DECODED_BYTES_MAX. LEVEL_n is a feature level: what needs it is
used only once every node of the cluster understands it.
"""
