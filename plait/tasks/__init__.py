"""Typed tasks, as a program that enqueues them sees them. `Worker.task` creates them.

Begin with `task`. `signature` turns a call into JSON and back, `enqueue` publishes it, and `job` is the handle to
its status and result. All of them use the process's own connection, which is in `link`.
"""
