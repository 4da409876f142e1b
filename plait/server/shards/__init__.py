"""`plait serve --shards N`: one node process per core, under a supervisor."""
