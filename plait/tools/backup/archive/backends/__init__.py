"""The places that can hold an archive: a directory, or a bucket of an object store.

A backend blocks, and reports the outcomes that matter as the exceptions named in `interface.py`.
`plait.tools.backup.archive.store` adds threads, deadlines and Plait's own errors.
"""
