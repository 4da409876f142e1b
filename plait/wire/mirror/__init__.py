"""The messages between `plait mirror` and a cluster.

Begin with `registry`: the record of each mirrored queue or topic in the catalogue. `operations` has the mirror's
requests, and `plans` translates offsets for a copy back to another broker. All names are catalogue keys, which
include the namespace.
"""
