"""Removal of records by age, size and compaction."""
