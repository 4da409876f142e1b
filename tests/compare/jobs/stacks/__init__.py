"""The same job in each stack. These modules run in the benchmark's own environment, and import nothing of `tests`.

Each has `WORKER`, the module and arguments that start one worker with `SLOTS` slots, and `connect`, which returns
a `Caller`. In `WORKER`, {name} stands for a unique name. A job is acknowledged after it has run.
"""
