"""The cluster-wide overview behind the console, the backlog metrics and the reasons for a stuck queue.

Begin with `collector`, which builds and caches the overview in three steps:

1. It asks the nodes for the consumer groups that they coordinate (`leader_reports`).
2. It asks them for the partitions that they lead, with the age of the record at each committed offset.
3. `rows` combines the reports into one row for each queue and topic (`results`).

Reports name problems by short codes, which `stuck` turns into advice. `dead_letter_queues` finds the queues that
need no consumer. `backlog_metrics` presents the overview to Prometheus, and `pages` to `plait top`.
"""
