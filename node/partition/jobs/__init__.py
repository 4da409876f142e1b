"""What a queue's leader does for its jobs. Their replicated state is in node/state/jobs/."""
