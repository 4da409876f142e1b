"""Administration of topics, queues and the cluster."""
