"""The `plait bench` benchmarks.

Begin with `command`. `single`, `cluster` and `raft` each have a `plan` with the workload and targets, and a
`suite` that starts real processes and yields measurements. `harness` prints those beside their targets.
"""
