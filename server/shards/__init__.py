"""`plait serve --shards N`: one node process per core, under a supervisor.

Each shard is a full node of the cluster, with its own data directory. Shard 0 also serves HTTP, and the others
join the cluster through it. Begin with `supervisor`, which reserves the `ports`, forks a `process` for each shard,
and hears from it over a `link`.
"""
