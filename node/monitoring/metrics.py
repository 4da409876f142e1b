"""Names, types and help texts of a node's Prometheus metrics."""

from __future__ import annotations

from typing import NamedTuple

from node.monitoring.prometheus import Kind, Metric, MetricsPage

INFO = Metric("node_info", "gauge", "Always 1; the labels identify the node.", ("cluster", "node", "version"))
HEALTHY = Metric("healthy", "gauge", "1 if the liveness check (/healthz) passes.")
READY = Metric("ready", "gauge", "1 if the readiness check (/readyz) passes.")
UPTIME = Metric("uptime_seconds", "gauge", "Time since this process started.")
INCARNATION = Metric("node_incarnation", "gauge", "Number of times this node has started.")
MEMORY = Metric("memory_bytes", "gauge", "Resident memory of this process.")
MEMORY_PERCENT = Metric(
    "memory_percent", "gauge", "Resident memory as a percentage of the limit; publishes stop at 100."
)
LOOP_LAG = Metric("loop_lag_seconds", "gauge", "Worst event loop delay among recent samples.")
LOOP_STALLS = Metric("loop_stalls_total", "counter", "Event loop stalls of at least 500 ms.")
SLOW = Metric("slow", "gauge", "1 while this host is set aside for a slow cpu, disk or network.", ("cause",))
SCRAPE = Metric("scrape_seconds", "gauge", "Time taken to collect these metrics.")
NAMES_HIDDEN = Metric("names_hidden", "gauge", "1 if this scrape lacks the login that metrics with names need.")

DISK_FREE = Metric("disk_free_bytes", "gauge", "Free space of the disk with the data directory.")
DISK_PRESSURE = Metric(
    "disk_pressure", "gauge", "Disk pressure: 0 none, 1 busy, 2 low space (no publishes), 3 critical."
)
WAL_SYNCS = Metric("wal_syncs_total", "counter", "Syncs of the write-ahead log.")
WAL_BYTES = Metric("wal_bytes_total", "counter", "Bytes written to the write-ahead log.")
WAL_SECONDS = Metric("wal_sync_seconds_total", "counter", "Time spent writing and syncing the write-ahead log.")
WAL_SLOW = Metric("wal_slow_syncs_total", "counter", "Syncs of the write-ahead log that took a second or longer.")
WAL_SYNC_IN_FLIGHT = Metric("wal_sync_under_way_seconds", "gauge", "Elapsed time of the WAL sync in progress.")
WAL_WAITING = Metric("wal_files_waiting", "gauge", "Full WAL files waiting to be flushed to segments.")
FLUSHES = Metric("flushes_total", "counter", "Files of the write-ahead log that were flushed to segments.")
SEGMENTS = Metric("segment_files", "gauge", "Segment files.")
SEGMENT_BYTES = Metric("segment_bytes", "gauge", "Bytes in segment files, as of the last cleanup pass.")
SEGMENT_LIVE = Metric("segment_live_bytes", "gauge", "Estimated live bytes in segment files.")
REMOVED = Metric("segment_files_removed_total", "counter", "Segment files deleted.")
COMPACTED = Metric(
    "segment_files_compacted_total",
    "counter",
    "Segment files rewritten by compaction.",
)
COMPACTION_READ = Metric("compaction_read_bytes_total", "counter", "Bytes read by segment compaction.")
COMPACTION_WRITTEN = Metric("compaction_written_bytes_total", "counter", "Bytes written by segment compaction.")
SNAPSHOTS = Metric("snapshot_files", "gauge", "Snapshot files.")

CLOCK_ERROR = Metric(
    "clock_error_seconds", "gauge", "How far the system clock is ahead of the cluster's time; 0 if they agree."
)
CLOCK_GRACE = Metric("clock_grace_seconds", "gauge", "Time until deletion by age resumes after a clock jump.")

ARCHIVE_AGE = Metric(
    "archive_checkpoint_age_seconds",
    "gauge",
    "Age of the last checkpoint that was archived, or loaded by a standby.",
    ("archive", "role"),
)
ARCHIVE_LATE = Metric(
    "archive_late", "gauge", "1 if that age exceeds three intervals and a minute.", ("archive", "role")
)
ARCHIVE_DAMAGED = Metric(
    "archive_damaged_objects", "gauge", "Needed objects that are missing, changed or unreadable.", ("archive",)
)
ARCHIVER_BUSY = Metric(
    "archiver_busy_seconds_total",
    "counter",
    "Time that this node's archiver has worked. At a rate of 1, checkpoints and tiering fall behind.",
    ("archive",),
)
MIRROR_LAG = Metric(
    "mirror_lag_messages", "gauge", "Messages that a mirror has yet to copy.", ("direction", "url")
)
MIRROR_FAILING = Metric(
    "mirror_failing", "gauge", "1 if an unfinished mirror has stopped or has a problem.", ("direction", "url")
)
EXPIRY_PAUSED = Metric("expiry_paused", "gauge", "Restored queues and topics whose expiry is still paused.")

REPLICAS = Metric("raft_replicas", "gauge", "Raft replicas on this node.")
LEADERS = Metric("raft_leaders", "gauge", "Raft groups that this node leads.")
QUIESCED = Metric("raft_asleep_replicas", "gauge", "Idle replicas that are quiesced.")
FENCED = Metric("raft_fenced_replicas", "gauge", "Replicas taken out of service; see the log.")
MISMATCHED = Metric(
    "raft_mismatched_groups", "gauge", "Raft groups whose replicas differ; the same on every node."
)
MISMATCHES = Metric(
    "raft_mismatches_total", "counter", "Times that a Raft group's replicas were found to differ, on any nodes."
)
COMPARISON_LATE = Metric(
    "raft_comparison_late", "gauge", "1 if no comparison has covered all replicas for three intervals and an hour."
)
GAINED = Metric("raft_leaderships_gained_total", "counter", "Times this node became a Raft group's leader.")
LOST = Metric("raft_leaderships_lost_total", "counter", "Times this node lost a Raft group's leadership.")
LEADER_MOVES = Metric(
    "leader_moves_total", "counter", "Planned moves of a leader away from this node.", ("reason",)
)
MOVES_PAUSED = Metric("moves_paused", "gauge", "1 while automatic moves are paused; the same on every node.")
MOVES_PAUSED_AGE = Metric("moves_paused_seconds", "gauge", "Time since automatic moves were paused, or 0.")
CAMPAIGNS = Metric("raft_campaigns_total", "counter", "Elections started by replicas on this node.")
UNDER_REPLICATED = Metric(
    "raft_under_replicated_groups", "gauge", "Raft groups led here that have too few caught-up replicas."
)
LAGGING = Metric("raft_lagging_replicas", "gauge", "Replicas of Raft groups led here that are not caught up.")
APPLY_LAG = Metric("raft_apply_lag_entries", "gauge", "Entries that are committed and not applied here yet.")

MAILBOX = Metric("mailbox_messages", "gauge", "Messages queued in partition and Raft group mailboxes.")
MAILBOX_MAX = Metric(
    "mailbox_messages_max", "gauge", "Messages in the fullest mailbox of a partition or Raft group."
)
OVERFLOWS = Metric("mailbox_overflows_total", "counter", "Messages that were refused since a mailbox was full.")
ACTORS_READY = Metric("actors_ready", "gauge", "Actors waiting to run.")
ACTOR_FAILURES = Metric("actor_failures_total", "counter", "Actor failures; see the log.")

TOPICS = Metric("topics", "gauge", "Topics and queues with a replica on this node.", ("kind",))
PARTITIONS = Metric("partitions", "gauge", "Partitions of topics and queues with a replica on this node.")
PARTITIONS_LED = Metric("partitions_led", "gauge", "Partitions that are led and served here.")
BATCHES = Metric("published_batches_total", "counter", "Batches that were published and committed here.")
RECORDS = Metric("published_records_total", "counter", "Records that were published and committed here.")
BYTES = Metric("published_bytes_total", "counter", "Bytes of batches that were published and committed here.")
REFUSED = Metric("refused_publishes_total", "counter", "Publishes refused by admission control.", ("reason",))
STRINGS = Metric("redis_strings", "gauge", "Redis strings in the replica on this node.")
STRING_BYTES = Metric("redis_string_bytes", "gauge", "Bytes of the values of the Redis strings on this node.")
LIMITS = Metric("limits_reached_total", "counter", "Requests refused and pauses begun at a limit.", ("limit",))
QUOTAS = Metric(
    "quotas_reached_total", "counter", "Requests refused and clients slowed by a quota.", ("limit", "name")
)
REDELIVERED = Metric("redelivered_records_total", "counter", "Records redelivered to consumers.")
DEAD_LETTERED = Metric("dead_lettered_records_total", "counter", "Records moved to a dead-letter queue.")
DISCARDED = Metric(
    "discarded_records_total",
    "counter",
    "Records removed from a queue or shared subscription without an ack.",
    ("reason",),
)
BACKLOG = Metric("backlog_records", "gauge", "Backlog of the partitions led here.")
BACKLOG_BYTES = Metric("backlog_bytes", "gauge", "Estimated backlog size of the partitions led here.")
LEASED = Metric("leased_records", "gauge", "Leased, unacknowledged records in partitions led here.")
CONSUMERS = Metric("consumers", "gauge", "Consumers of partitions led here, counted once per partition.")
IN_FLIGHT = Metric("publish_in_flight_bytes", "gauge", "Publish bytes proposed but not yet committed.")
WAITING = Metric("publish_waiting_bytes", "gauge", "Publish bytes waiting for admission.")

TOPIC_PARTITIONS = Metric("topic_partitions_led", "gauge", "A topic's partitions that are led here.", ("topic",))
TOPIC_RECORDS = Metric(
    "topic_published_records_total",
    "counter",
    "A topic's records that were published and committed here.",
    ("topic",),
)
TOPIC_BYTES = Metric(
    "topic_published_bytes_total", "counter", "Bytes of a topic's batches that were committed here.", ("topic",)
)
TOPIC_DISCARDED = Metric(
    "topic_discarded_records_total",
    "counter",
    "Records removed without an ack from one queue, or from the shared subscriptions of one topic.",
    ("topic", "reason"),
)
TOPIC_BACKLOG = Metric("topic_backlog_records", "gauge", "Backlog of a topic's partitions led here.", ("topic",))
TOPIC_BACKLOG_BYTES = Metric(
    "topic_backlog_bytes", "gauge", "Estimated backlog size of a topic's partitions led here.", ("topic",)
)
TOPIC_ARCHIVED_BYTES = Metric(
    "topic_archived_bytes", "gauge", "The part of topic_backlog_bytes that is only in the archive.", ("topic",)
)
ARCHIVE_READ = Metric("archive_read_bytes_total", "counter", "Bytes downloaded for readers of tiered topics.")
ARCHIVE_READ_FAILURES = Metric("archive_read_failures_total", "counter", "Failed or damaged downloads for them.")
TOPIC_LEASED = Metric(
    "topic_leased_records", "gauge", "Leased, unacknowledged records in a topic's partitions led here.", ("topic",)
)


class BacklogMetrics(NamedTuple):
    """The cluster-wide metrics of a queue or of a subscription."""

    backlog: Metric
    age: Metric
    leased: Metric
    consumers: Metric
    consumed: Metric
    acked: Metric
    stuck: Metric
    dead_letters: Metric


def _backlog_metrics(noun: str, backlog: str, labels: tuple[str, ...]) -> BacklogMetrics:
    """Build the metrics of a queue or subscription (`noun`). `backlog` is its word for unconsumed records."""

    def metric(name: str, text: str, *extra_labels: str) -> Metric:
        kind: Kind = "counter" if name.endswith("_total") else "gauge"
        return Metric(f"{noun}_{name}", kind, f"Cluster-wide: {text}", (*labels, *extra_labels))

    return BacklogMetrics(
        metric(f"{backlog}_records", f"records that the {noun} has yet to consume, including leased ones."),
        metric("oldest_message_age_seconds", f"age of the oldest record in the {noun}'s {backlog}, or 0."),
        metric("leased_records", f"the {noun}'s delivered, unacknowledged records."),
        metric("consumers", f"consumers of the {noun}."),
        metric("consumed_records_total", f"records that have left the {noun}'s {backlog}."),
        metric("acked_records_total", f"records that the {noun}'s consumers have acknowledged or committed."),
        metric("stuck", f"1 for each reason why the {noun} does not deliver.", "reason"),
        metric("waiting_dead_letter_records", f"the {noun}'s dead letters that have not reached their queue."),
    )


QUEUE = _backlog_metrics("queue", "backlog", ("queue",))
SUBSCRIPTION = _backlog_metrics("subscription", "lag", ("topic", "subscription", "kind"))
DEAD_LETTER_QUEUE = Metric(
    "dead_letter_queue_records", "gauge", "Cluster-wide: records in a dead-letter queue that has any.", ("queue",)
)
GROUP_LAG = Metric(
    "group_lag_records", "gauge", "Cluster-wide: lag of a native or Kafka group over all its topics.", ("group",)
)
GROUP_MEMBERS = Metric("group_members", "gauge", "Cluster-wide: members of a native or Kafka group.", ("group",))
UNAVAILABLE = Metric("unavailable_partitions", "gauge", "Cluster-wide: partitions that no leader serves.")
SETUP_PROBLEMS = Metric(
    "setup_problems", "gauge", "Cluster-wide: mistakes in the nodes' set-up that the status names."
)
CLUSTER_AGE = Metric(
    "cluster_metrics_age_seconds", "gauge", "Cluster-wide: time since the cluster-wide metrics were collected."
)

NODES = Metric("nodes", "gauge", "Nodes registered in the cluster, counting each shard.")
HOSTS = Metric("hosts", "gauge", "Hosts in the cluster. Each runs one node, or several as shards.")
SHARD_UP = Metric("shard_up", "gauge", "1 if this shard of the host reported its metrics.", ("shard",))
PEERS = Metric("peers", "gauge", "Other nodes that this one has a link to.")
PEER_UP = Metric("peer_up", "gauge", "1 if the peer is reachable.", ("peer",))
PEER_FRAMES = Metric("peer_frames_sent_total", "counter", "Frames sent to other nodes.")
PEER_SENT = Metric("peer_sent_bytes_total", "counter", "Bytes sent to other nodes.")
PEER_RECEIVED = Metric("peer_received_bytes_total", "counter", "Bytes received from other nodes.")
PEER_MESSAGES = Metric("peer_messages_total", "counter", "Raft messages to and from other nodes.", ("direction",))
PEER_DROPPED = Metric(
    "peer_messages_dropped_total", "counter", "Raft messages that were not delivered.", ("reason",)
)
PEER_LOST = Metric("peer_connections_lost_total", "counter", "Connections to other nodes that broke.")
PEER_REFUSED = Metric(
    "peer_handshakes_refused_total", "counter", "Connections to or from nodes that were refused."
)

TLS_EXPIRY = Metric(
    "tls_certificate_expiry_timestamp_seconds",
    "gauge",
    "Unix time at which the certificate in use expires.",
    ("certificate",),
)
TLS_RELOAD_FAILED = Metric(
    "tls_reload_failed",
    "gauge",
    "1 if the certificate's files could not be reloaded; see the log.",
    ("certificate",),
)
TLS_FAILURES = Metric("tls_failures_total", "counter", "Connections that failed because of TLS.", ("port",))
LOGIN_FAILURES = Metric(
    "login_failures_total", "counter", "Refused logins: credentials, anonymous or throttled.", ("reason",)
)


def put_login_failures(page: MetricsPage, failures: dict[str, int]) -> None:
    for reason, count in failures.items():
        page.put(LOGIN_FAILURES, count, reason)
