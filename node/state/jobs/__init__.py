"""What a queue's partition knows about its jobs, which are the messages that name a task.

A job's status is the queue's own state. While the job is unfinished, that is its delivery state. When it ends in
any way, the `ledger` gets a row, and keeps the job's record in the log. Results and errors are records in the same
log that are never delivered, so memory holds only their offsets.

Begin with `tracker`. The commands are in node/state/commands/jobs.py.
"""
