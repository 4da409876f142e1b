"""The cluster-wide overview behind the console, the backlog metrics and the reasons for a stuck queue."""
