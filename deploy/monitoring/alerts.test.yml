# Run with `promtool test rules`. Each case has one series that must fire, and others that must not.
rule_files: [alerts.yml]

tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="plait",instance="a"}', values: 0x60}
      - {series: 'up{job="plait",instance="b"}', values: 1 1 0 1x60}
      - {series: 'up{job="web",instance="c"}', values: 0x60}
    alert_rule_test:
      - alertname: PlaitNodeDown
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, job: plait, instance: a}
            exp_annotations:
              summary: "a does not answer scrapes."
              description: "Start the node, or replace it. `plait cluster status` shows the other nodes."

  - interval: 1m
    input_series:
      - {series: 'plait_healthy{job="plait",instance="a"}', values: 0x60}
      - {series: 'plait_healthy{job="plait",instance="b"}', values: 1x60}
    alert_rule_test:
      - alertname: PlaitNodeUnhealthy
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, job: plait, instance: a}
            exp_annotations:
              summary: "a fails its liveness check."
              description: "Read the reasons at /healthz, check the disk and restart the node."

  - interval: 1m
    input_series:
      - {series: 'plait_ready{job="plait",instance="a"}', values: 0x60}
      - {series: 'plait_ready{job="plait",instance="b"}', values: 0x5 1x60}
    alert_rule_test:
      - alertname: PlaitNodeNotReady
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, job: plait, instance: a}
            exp_annotations:
              summary: "a is not ready."
              description: "Read the reasons at /readyz."

  - interval: 1m
    input_series:
      - {series: 'plait_ready{job="plait",instance="a"}', values: 0x60}
      - {series: 'plait_ready{job="plait-2",instance="b"}', values: 0x60}
      - {series: 'plait_ready{job="plait-2",instance="c"}', values: 1x60}
    alert_rule_test:
      - alertname: PlaitNoQuorum
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, job: plait}
            exp_annotations:
              summary: "No node of plait is ready."
              description: "Bring back a majority of the nodes. `plait cluster status` names the missing ones."

  - interval: 1m
    input_series:
      - {series: 'plait_nodes{job="plait",instance="a"}', values: 3x60}
      - {series: 'plait_nodes{job="plait-2",instance="b"}', values: 3x60}
      - {series: 'plait_unavailable_partitions{job="plait-2",instance="b"}', values: 0x60}
    alert_rule_test:
      - alertname: PlaitBacklogMetricsMissing
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, job: plait}
            exp_annotations:
              summary: "No node of plait reports backlogs, so their alerts cannot fire."
              description: "Only the leader of the catalogue reports them. Check that Prometheus scrapes every node."

  - interval: 1m
    input_series:
      - {series: 'plait_names_hidden{job="plait",instance="a"}', values: 1x60}
      - {series: 'plait_names_hidden{job="plait-2",instance="b"}', values: 0x60}
    alert_rule_test:
      - alertname: PlaitScrapeLacksLogin
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, job: plait}
            exp_annotations:
              summary: "plait hides its queues' metrics, so their alerts cannot fire."
              description: "Give Prometheus the login of a user with the tag monitoring."

  - interval: 1m
    input_series:
      - {series: 'plait_unavailable_partitions{job="plait",instance="a"}', values: 2x60}
      - {series: 'plait_unavailable_partitions{job="plait-2",instance="b"}', values: 0x60}
    alert_rule_test:
      - alertname: PlaitPartitionsUnavailable
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, job: plait}
            exp_annotations:
              summary: "plait has partitions without a leader."
              description: "Bring back the nodes that `plait cluster status` reports as missing."

  - interval: 1m
    input_series:
      - {series: 'plait_raft_under_replicated_groups{job="plait",instance="a"}', values: 2x60}
      - {series: 'plait_raft_under_replicated_groups{job="plait-2",instance="b"}', values: 2x5 0x60}
    alert_rule_test:
      - alertname: PlaitUnderReplicated
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, job: plait}
            exp_annotations:
              summary: "plait has replicas that are not caught up."
              description: "`plait cluster status` lists them. Do not restart another node until they catch up."

  - interval: 1m
    input_series:
      - {series: 'plait_raft_fenced_replicas{job="plait",instance="a"}', values: 1x60}
      - {series: 'plait_raft_fenced_replicas{job="plait",instance="b"}', values: 0x60}
    alert_rule_test:
      - alertname: PlaitReplicaFenced
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, job: plait, instance: a}
            exp_annotations:
              summary: "a took a replica out of service."
              description: "The node's log has the cause."

  # Node a's own catalogue is the one that differs, so it has not heard of the mismatch. The repair takes 4 minutes.
  - interval: 1m
    input_series:
      - {series: 'plait_raft_mismatched_groups{job="plait",instance="a"}', values: 0x90}
      - {series: 'plait_raft_mismatched_groups{job="plait",instance="b"}', values: 0x4 1x3 0x82}
      - {series: 'plait_raft_mismatches_total{job="plait",instance="b"}', values: 0x4 1x86}
    alert_rule_test:
      - alertname: PlaitReplicasDiffer
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: critical, job: plait}
            exp_annotations:
              summary: "The replicas of 1 Raft groups have different states."
              description: "`plait cluster status` names them, and says whether you have to choose a replica."
      - alertname: PlaitReplicasDiffer
        eval_time: 10m
        exp_alerts: []
      - alertname: PlaitReplicasDiffered
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, job: plait}
            exp_annotations:
              summary: "Replicas were found to differ in the last hour."
              description: "`plait cluster status` says where the old state is kept. Find the cause, even after a repair."
      - alertname: PlaitReplicasDiffered
        eval_time: 80m
        exp_alerts: []

  - interval: 1m
    input_series:
      - {series: 'plait_raft_comparison_late{job="plait",instance="a"}', values: 1x60}
      - {series: 'plait_moves_paused_seconds{job="plait",instance="a"}', values: 13800+60x60}
      - {series: 'plait_setup_problems{job="plait",instance="a"}', values: 1x60}
    alert_rule_test:
      - {alertname: PlaitMovesPaused, eval_time: 4m, exp_alerts: []}
      - alertname: PlaitMovesPaused
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: plait}
            exp_annotations:
              summary: "Automatic moves have been paused for over four hours."
              description: "If the maintenance is over, run `plait cluster resume-moves`."
      - {alertname: PlaitSetupProblem, eval_time: 10m, exp_alerts: []}
      - alertname: PlaitSetupProblem
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: warning, job: plait}
            exp_annotations:
              summary: "A node of plait has a mistake in its certificates, addresses, links or settings."
              description: "`plait cluster status` gives the fix. Apply it before you restart another node."
      - alertname: PlaitComparisonLate
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: warning, job: plait}
            exp_annotations:
              summary: "Some replicas have not been compared for too long."
              description: "`plait cluster compare` lists them, with the reason."

  - interval: 1m
    input_series:
      - {series: 'plait_disk_free_bytes{job="plait",instance="a"}', values: 2000-10x60}
      - {series: 'plait_disk_free_bytes{job="plait",instance="b"}', values: 2000-1x60}
    alert_rule_test:
      - alertname: PlaitDiskFillingUp
        eval_time: 40m
        exp_alerts:
          - exp_labels: {severity: warning, job: plait, instance: a}
            exp_annotations:
              summary: "The disk of a will be full within four hours."
              description: "Add space, shorten retention or consume the backlog."

  - interval: 1m
    input_series:
      - {series: 'plait_disk_pressure{job="plait",instance="a"}', values: 2x60}
      - {series: 'plait_disk_pressure{job="plait",instance="b"}', values: 1x60}
    alert_rule_test:
      - alertname: PlaitDiskFull
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, job: plait, instance: a}
            exp_annotations:
              summary: "a refuses publishes because its disk is nearly full."
              description: "Add space, shorten retention or purge a queue."

  - interval: 1m
    input_series:
      - {series: 'plait_wal_sync_under_way_seconds{job="plait",instance="a"}', values: 10+60x60}
      - {series: 'plait_wal_sync_under_way_seconds{job="plait",instance="b"}', values: 1x60}
    alert_rule_test:
      - alertname: PlaitDiskHung
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, job: plait, instance: a}
            exp_annotations:
              summary: "Writes to the disk of a do not complete."
              description: "Repair the disk or replace the node. It rejoins replication once the disk responds."

  - interval: 1m
    input_series:
      - {series: 'plait_slow{job="plait",instance="a",cause="disk",shard="0"}', values: 1x60}
      - {series: 'plait_slow{job="plait",instance="a",cause="disk",shard="1"}', values: 1x60}
      - {series: 'plait_slow{job="plait",instance="b",cause="disk"}', values: 0x60}
    alert_rule_test:
      - alertname: PlaitHostSlow
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: warning, job: plait, instance: a, cause: disk}
            exp_annotations:
              summary: "a has given up its leaderships because its disk is slow."
              description: "See `plait cluster status`. Repair or replace the host before you restart another."

  - interval: 1m
    input_series:
      - {series: 'plait_memory_percent{job="plait",instance="a"}', values: 95x60}
      - {series: 'plait_memory_percent{job="plait",instance="b"}', values: 80x60}
    alert_rule_test:
      - alertname: PlaitMemoryHigh
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, job: plait, instance: a}
            exp_annotations:
              summary: "a uses over 90% of its memory limit."
              description: "Publishes stop at 100%. Raise the limit or add nodes."

  - interval: 1m
    input_series:
      - {series: 'plait_loop_stalls_total{job="plait",instance="a"}', values: 0+1x60}
      - {series: 'plait_loop_stalls_total{job="plait",instance="b"}', values: 0 1x60}
    alert_rule_test:
      - alertname: PlaitEventLoopStalls
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: plait, instance: a}
            exp_annotations:
              summary: "The event loop of a stalls repeatedly."
              description: "Check for CPU throttling and swapping. Stalls cause elections."

  - interval: 1m
    input_series:
      - {series: 'plait_clock_error_seconds{job="plait",instance="a"}', values: -7200x60}
      - {series: 'plait_clock_error_seconds{job="plait",instance="b"}', values: 0x60}
      - {series: 'plait_clock_grace_seconds{job="plait",instance="a"}', values: 0x60}
      - {series: 'plait_clock_grace_seconds{job="plait-2",instance="c"}', values: 3600-60x60}
    alert_rule_test:
      - alertname: PlaitClockWrong
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: warning, job: plait, instance: a}
            exp_annotations:
              summary: "The clock of a disagrees with the cluster."
              description: "The node uses the cluster's time meanwhile. Check its time synchronization."
      - alertname: PlaitClockJumped
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: critical, job: plait-2}
            exp_annotations:
              summary: "The time of plait-2 has jumped forward."
              description: "If the clock is wrong, correct it within an hour, or retention deletes data early."

  - interval: 1m
    input_series:
      - {series: 'plait_tls_certificate_expiry_timestamp_seconds{job="plait",instance="a",certificate="peer"}', values: 86400x60}
      - {series: 'plait_tls_certificate_expiry_timestamp_seconds{job="plait",instance="a",certificate="client"}', values: 8640000x60}
    alert_rule_test:
      - alertname: PlaitCertificateExpiring
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, job: plait, instance: a, certificate: peer}
            exp_annotations:
              summary: "The peer certificate of a expires within 14 days."
              description: "Replace its files. The node reloads them."

  - interval: 1m
    input_series:
      - {series: 'plait_refused_publishes_total{job="plait",instance="a",reason="backlog"}', values: 0+5x60}
      - {series: 'plait_refused_publishes_total{job="plait",instance="a",reason="memory"}', values: 5x60}
    alert_rule_test:
      - alertname: PlaitPublishesRefused
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: plait, reason: backlog}
            exp_annotations:
              summary: "plait refuses publishes (backlog)."
              description: "Add consumers or capacity, or raise the limit that the reason names."

  - interval: 1m
    input_series:
      - {series: 'plait_queue_stuck{job="plait",instance="a",queue="jobs",reason="no_consumers"}', values: 1x60}
      - {series: 'plait_queue_acked_records_total{job="plait",instance="a",queue="jobs"}', values: 7x60}
      - {series: 'plait_queue_stuck{job="plait",instance="a",queue="held",reason="paused"}', values: 1x60}
      - {series: 'plait_queue_stuck{job="plait",instance="a",queue="busy",reason="prefetch_full"}', values: 1x60}
      - {series: 'plait_queue_acked_records_total{job="plait",instance="a",queue="busy"}', values: 0+9x60}
    alert_rule_test:
      - alertname: PlaitQueueStuck
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: warning, job: plait, queue: jobs, reason: no_consumers}
            exp_annotations:
              summary: "Queue jobs is stuck (no_consumers)."
              description: "`plait queue describe` says what to do."

  - interval: 1m
    input_series:
      - {series: 'plait_subscription_stuck{job="plait",instance="a",topic="t",subscription="jobs",kind="stream",reason="no_consumers"}', values: 1x60}
      - {series: 'plait_subscription_acked_records_total{job="plait",instance="a",topic="t",subscription="jobs",kind="stream"}', values: 7x60}
      - {series: 'plait_subscription_stuck{job="plait",instance="a",topic="t",subscription="held",kind="stream",reason="paused"}', values: 1x60}
      - {series: 'plait_subscription_stuck{job="plait",instance="a",topic="t",subscription="alone",kind="stream",reason="no_members"}', values: 1x60}
      - {series: 'plait_subscription_stuck{job="plait",instance="a",topic="t",subscription="busy",kind="stream",reason="prefetch_full"}', values: 1x60}
      - {series: 'plait_subscription_acked_records_total{job="plait",instance="a",topic="t",subscription="busy",kind="stream"}', values: 0+9x60}
    alert_rule_test:
      - alertname: PlaitSubscriptionStuck
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: warning, job: plait, topic: t, subscription: jobs, kind: stream, reason: no_consumers}
            exp_annotations:
              summary: "Subscription jobs of t is stuck (no_consumers)."
              description: "`plait subscription describe` says what to do."

  - interval: 1m
    # The alert keeps its start time when another node takes over reporting.
    input_series:
      - {series: 'plait_queue_oldest_message_age_seconds{job="plait",instance="a",queue="jobs"}', values: 4000x2 stale}
      - {series: 'plait_queue_oldest_message_age_seconds{job="plait",instance="b",queue="jobs"}', values: _x3 4000x60}
      - {series: 'plait_queue_oldest_message_age_seconds{job="plait",instance="a",queue="fresh"}', values: 60x60}
      - {series: 'plait_queue_oldest_message_age_seconds{job="plait",instance="a",queue="later"}', values: 4000x60}
      - {series: 'plait_queue_stuck{job="plait",instance="a",queue="later",reason="delayed"}', values: 1x60}
    alert_rule_test:
      - alertname: PlaitQueueMessageOld
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: plait, queue: jobs}
            exp_annotations:
              summary: "Queue jobs has a message that is over an hour old."
              description: "Add consumers, or look for a message that keeps failing."

  - interval: 1m
    # The alert keeps its start time when another node takes over reporting.
    input_series:
      - {series: 'plait_subscription_oldest_message_age_seconds{job="plait",instance="a",topic="t",subscription="jobs",kind="stream"}', values: 4000x2 stale}
      - {series: 'plait_subscription_oldest_message_age_seconds{job="plait",instance="b",topic="t",subscription="jobs",kind="stream"}', values: _x3 4000x60}
      - {series: 'plait_subscription_oldest_message_age_seconds{job="plait",instance="a",topic="t",subscription="fresh",kind="stream"}', values: 60x60}
      - {series: 'plait_subscription_oldest_message_age_seconds{job="plait",instance="a",topic="t",subscription="later",kind="stream"}', values: 4000x60}
      - {series: 'plait_subscription_stuck{job="plait",instance="a",topic="t",subscription="later",kind="stream",reason="delayed"}', values: 1x60}
    alert_rule_test:
      - alertname: PlaitSubscriptionMessageOld
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: plait, topic: t, subscription: jobs, kind: stream}
            exp_annotations:
              summary: "Subscription jobs of t is over an hour behind."
              description: "Add consumers, or delete the subscription if it is no longer used."

  - interval: 1m
    # A dead-letter queue has only its own alert, with or without a consumer. A retry queue has none.
    input_series:
      - {series: 'plait_dead_letter_queue_records{job="plait",instance="a",queue="dead"}', values: 3x60}
      - {series: 'plait_queue_stuck{job="plait",instance="a",queue="dead",reason="dead_letters"}', values: 1x60}
      - {series: 'plait_queue_oldest_message_age_seconds{job="plait",instance="a",queue="dead"}', values: 4000x60}
      - {series: 'plait_dead_letter_queue_records{job="plait",instance="a",queue="redriven"}', values: 3x2 stale}
      - {series: 'plait_queue_stuck{job="plait",instance="a",queue="retry",reason="retry_delay"}', values: 1x60}
      - {series: 'plait_queue_oldest_message_age_seconds{job="plait",instance="a",queue="retry"}', values: 4000x60}
    alert_rule_test:
      - alertname: PlaitDeadLetters
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: plait, queue: dead}
            exp_annotations:
              summary: "Dead-letter queue dead holds messages."
              description: "`plait queue peek` shows why they failed. Fix the cause, then run `plait queue redrive`."
      - {alertname: PlaitQueueStuck, eval_time: 30m, exp_alerts: []}
      - {alertname: PlaitQueueMessageOld, eval_time: 30m, exp_alerts: []}

  - interval: 1m
    input_series:
      # Busy 80% of the time, and moving to another node
      - {series: 'plait_archiver_busy_seconds_total{job="plait",instance="a",archive="s3://a"}', values: 0+48x25 1200x35}
      - {series: 'plait_archiver_busy_seconds_total{job="plait",instance="b",archive="s3://a"}', values: 0x25 48+48x35}
      # Half busy, and one checkpoint of 15 minutes
      - {series: 'plait_archiver_busy_seconds_total{job="plait",instance="c",archive="s3://half"}', values: 0+30x60}
      - {series: 'plait_archiver_busy_seconds_total{job="plait",instance="d",archive="s3://burst"}', values: 0x15 60+60x14 900x30}
    alert_rule_test:
      - {alertname: PlaitArchiverBusy, eval_time: 20m, exp_alerts: []}
      - alertname: PlaitArchiverBusy
        eval_time: 33m
        exp_alerts:
          - exp_labels: {severity: warning, job: plait, archive: "s3://a"}
            exp_annotations:
              summary: "The archiver of s3://a is busy over 70% of the time."
              description: "At 100%, checkpoints and tiering fall behind. Check the store's speed and the archiver's CPU."

  - interval: 1m
    input_series:
      - {series: 'plait_archive_read_failures_total{job="plait",instance="a"}', values: 0x9 1+9x60}
      - {series: 'plait_archive_late{job="plait",instance="a",archive="s3://a",role="archive"}', values: 0x9 1x60}
      - {series: 'plait_archive_damaged_objects{job="plait",instance="a",archive="s3://a"}', values: 0x9 1x60}
      - {series: 'plait_expiry_paused{job="plait",instance="a"}', values: 2x70}
    alert_rule_test:
      - {alertname: PlaitArchiveUnreadable, eval_time: 12m, exp_alerts: []}
      - alertname: PlaitArchiveUnreadable
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, job: plait, instance: a}
            exp_annotations:
              summary: "a cannot download records of a tiered topic."
              description: "The node's log names the object."
      - {alertname: PlaitArchiveDamaged, eval_time: 12m, exp_alerts: []}
      - alertname: PlaitArchiveDamaged
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: critical, job: plait, archive: "s3://a"}
            exp_annotations:
              summary: "s3://a has missing or changed objects."
              description: "`plait cluster status` names them. Put them back while the store has their old versions."
      - {alertname: PlaitArchiveLate, eval_time: 12m, exp_alerts: []}
      - alertname: PlaitArchiveLate
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: critical, job: plait, archive: "s3://a", role: archive}
            exp_annotations:
              summary: "The archive has no recent checkpoint of s3://a."
              description: "`plait cluster status` shows the last error."
      - alertname: PlaitExpiryPaused
        eval_time: 61m
        exp_alerts:
          - exp_labels: {severity: warning, job: plait}
            exp_annotations:
              summary: "Nothing expires in the queues and topics that were restored."
              description: "Check their messages, then run `plait restore --resume-expiry`."

  - name: an outbox is stuck
    interval: 1m
    input_series:
      - {series: 'plait_outbox_oldest_row_age_seconds{job="workers", instance="a", database="shop"}', values: 0+60x10}
    alert_rule_test:
      - {alertname: PlaitOutboxRowOld, eval_time: 5m, exp_alerts: []}
      - alertname: PlaitOutboxRowOld
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, job: workers, database: shop}
            exp_annotations:
              summary: "The outbox of shop has a row that is over five minutes old."
              description: "The relay's log says why. A row that Plait has refused has the reason in its column `error`."
