# Prometheus alert rules for Plait. The job label identifies a cluster. Adjust the thresholds to your workload.
groups:
  - name: plait-cluster
    rules:
      - alert: PlaitNodeDown
        expr: up{job=~"plait.*"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not answer scrapes."
          description: "Start the node, or replace it. `plait cluster status` shows the other nodes."

      - alert: PlaitNodeUnhealthy
        expr: plait_healthy == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} fails its liveness check."
          description: "Read the reasons at /healthz, check the disk and restart the node."

      - alert: PlaitNodeNotReady
        expr: plait_ready == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not ready."
          description: "Read the reasons at /readyz."

      - alert: PlaitNoQuorum
        expr: max by (job) (plait_ready) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "No node of {{ $labels.job }} is ready."
          description: "Bring back a majority of the nodes. `plait cluster status` names the missing ones."

      - alert: PlaitBacklogMetricsMissing
        expr: count by (job) (plait_nodes) unless on (job) plait_unavailable_partitions
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "No node of {{ $labels.job }} reports backlogs, so their alerts cannot fire."
          description: "Only the leader of the catalogue reports them. Check that Prometheus scrapes every node."

      - alert: PlaitScrapeLacksLogin
        expr: max by (job) (plait_names_hidden) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} hides its queues' metrics, so their alerts cannot fire."
          description: "Give Prometheus the login of a user with the tag monitoring."

      - alert: PlaitPartitionsUnavailable
        expr: max by (job) (plait_unavailable_partitions) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has partitions without a leader."
          description: "Bring back the nodes that `plait cluster status` reports as missing."

      - alert: PlaitUnderReplicated
        expr: sum by (job) (plait_raft_under_replicated_groups) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has replicas that are not caught up."
          description: "`plait cluster status` lists them. Do not restart another node until they catch up."

      - alert: PlaitSetupProblem
        expr: max by (job) (plait_setup_problems) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A node of {{ $labels.job }} has a mistake in its certificates, addresses, links or settings."
          description: "`plait cluster status` gives the fix. Apply it before you restart another node."

      - alert: PlaitReplicaFenced
        expr: plait_raft_fenced_replicas > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} took a replica out of service."
          description: "The node's log has the cause."

      - alert: PlaitReplicasDiffer
        expr: max by (job) (plait_raft_mismatched_groups) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The replicas of {{ $value }} Raft groups have different states."
          description: "`plait cluster status` names them, and says whether you have to choose a replica."

      - alert: PlaitReplicasDiffered
        expr: max by (job) (increase(plait_raft_mismatches_total[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Replicas were found to differ in the last hour."
          description: "`plait cluster status` says where the old state is kept. Find the cause, even after a repair."

      - alert: PlaitMovesPaused
        expr: min by (job) (plait_moves_paused_seconds) > 4 * 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Automatic moves have been paused for over four hours."
          description: "If the maintenance is over, run `plait cluster resume-moves`."

      - alert: PlaitComparisonLate
        expr: min by (job) (plait_raft_comparison_late) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Some replicas have not been compared for too long."
          description: "`plait cluster compare` lists them, with the reason."

  - name: plait-resources
    rules:
      - alert: PlaitDiskFillingUp
        expr: predict_linear(plait_disk_free_bytes[1h], 4 * 3600) < 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within four hours."
          description: "Add space, shorten retention or consume the backlog."

      - alert: PlaitDiskFull
        expr: plait_disk_pressure >= 2
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses publishes because its disk is nearly full."
          description: "Add space, shorten retention or purge a queue."

      - alert: PlaitDiskHung
        expr: plait_wal_sync_under_way_seconds > 5
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Writes to the disk of {{ $labels.instance }} do not complete."
          description: "Repair the disk or replace the node. It rejoins replication once the disk responds."

      - alert: PlaitHostSlow
        expr: max without (shard) (plait_slow) == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has given up its leaderships because its {{ $labels.cause }} is slow."
          description: "See `plait cluster status`. Repair or replace the host before you restart another."

      - alert: PlaitMemoryHigh
        expr: plait_memory_percent > 90
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses over 90% of its memory limit."
          description: "Publishes stop at 100%. Raise the limit or add nodes."

      - alert: PlaitEventLoopStalls
        expr: increase(plait_loop_stalls_total[10m]) > 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The event loop of {{ $labels.instance }} stalls repeatedly."
          description: "Check for CPU throttling and swapping. Stalls cause elections."

      - alert: PlaitClockWrong
        expr: plait_clock_error_seconds != 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} disagrees with the cluster."
          description: "The node uses the cluster's time meanwhile. Check its time synchronization."

      - alert: PlaitClockJumped
        expr: max by (job) (plait_clock_grace_seconds) > 0
        labels: {severity: critical}
        annotations:
          summary: "The time of {{ $labels.job }} has jumped forward."
          description: "If the clock is wrong, correct it within an hour, or retention deletes data early."

      - alert: PlaitCertificateExpiring
        expr: plait_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} expires within 14 days."
          description: "Replace its files. The node reloads them."

  - name: plait-messages
    rules:
      - alert: PlaitPublishesRefused
        expr: sum by (job, reason) (rate(plait_refused_publishes_total[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} refuses publishes ({{ $labels.reason }})."
          description: "Add consumers or capacity, or raise the limit that the reason names."

      - alert: PlaitQueueStuck
        expr: |
          max by (job, queue, reason) (plait_queue_stuck{reason!~"paused|restoring|expiry_paused|delayed|rate_limited|backpressure|dead_letters|retry_delay"})
          unless on (job, queue) rate(plait_queue_acked_records_total[5m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Queue {{ $labels.queue }} is stuck ({{ $labels.reason }})."
          description: "`plait queue describe` says what to do."

      - alert: PlaitSubscriptionStuck
        expr: |
          max by (job, topic, subscription, kind, reason) (plait_subscription_stuck{reason!~"paused|restoring|expiry_paused|delayed|rate_limited|backpressure|no_members"})
          unless on (job, topic, subscription, kind) rate(plait_subscription_acked_records_total[5m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Subscription {{ $labels.subscription }} of {{ $labels.topic }} is stuck ({{ $labels.reason }})."
          description: "`plait subscription describe` says what to do."

      - alert: PlaitDeadLetters
        expr: max by (job, queue) (plait_dead_letter_queue_records) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Dead-letter queue {{ $labels.queue }} holds messages."
          description: "`plait queue peek` shows why they failed. Fix the cause, then run `plait queue redrive`."

      - alert: PlaitArchiverBusy
        expr: sum by (job, archive) (rate(plait_archiver_busy_seconds_total[15m])) > 0.7
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The archiver of {{ $labels.archive }} is busy over 70% of the time."
          description: "At 100%, checkpoints and tiering fall behind. Check the store's speed and the archiver's CPU."

      - alert: PlaitArchiveLate
        expr: min by (job, archive, role) (plait_archive_late) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The {{ $labels.role }} has no recent checkpoint of {{ $labels.archive }}."
          description: "`plait cluster status` shows the last error."

      - alert: PlaitArchiveDamaged
        expr: min by (job, archive) (plait_archive_damaged_objects) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.archive }} has missing or changed objects."
          description: "`plait cluster status` names them. Put them back while the store has their old versions."

      - alert: PlaitArchiveUnreadable
        expr: sum by (job, instance) (rate(plait_archive_read_failures_total[3m])) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot download records of a tiered topic."
          description: "The node's log names the object."

      - alert: PlaitExpiryPaused
        expr: min by (job) (plait_expiry_paused) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Nothing expires in the queues and topics that were restored."
          description: "Check their messages, then run `plait restore --resume-expiry`."

      - alert: PlaitQueueMessageOld
        expr: |
          max by (job, queue) (plait_queue_oldest_message_age_seconds) > 3600
          unless on (job, queue) plait_queue_stuck{reason=~"paused|delayed|retry_delay"}
          unless on (job, queue) plait_dead_letter_queue_records
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Queue {{ $labels.queue }} has a message that is over an hour old."
          description: "Add consumers, or look for a message that keeps failing."

      - alert: PlaitSubscriptionMessageOld
        expr: |
          max by (job, topic, subscription, kind) (plait_subscription_oldest_message_age_seconds) > 3600
          unless on (job, topic, subscription, kind) plait_subscription_stuck{reason=~"paused|delayed"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Subscription {{ $labels.subscription }} of {{ $labels.topic }} is over an hour behind."
          description: "Add consumers, or delete the subscription if it is no longer used."

  - name: plait-outbox
    rules:
      - alert: PlaitOutboxRowOld
        expr: max by (job, database) (plait_outbox_oldest_row_age_seconds) > 300
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The outbox of {{ $labels.database }} has a row that is over five minutes old."
          description: "The relay's log says why. A row that Plait has refused has the reason in its column `error`."
