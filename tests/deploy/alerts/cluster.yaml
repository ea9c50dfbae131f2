# Alerts about the nodes: quorum, leader, disks, clocks.
rule_files: [../../../helm/sidelock/files/rules.yaml]
evaluation_interval: 30s

tests:
  # At 10 min, two of the three nodes of "dead" stop and report nothing more. "alive" loses one node.
  - name: quorum is lost with one of three nodes up, not with two
    interval: 30s
    input_series:
      - series: up{job="sidelock-core", cluster="dead", instance="1"}
        values: 1x60
      - series: up{job="sidelock-core", cluster="dead", instance="2"}
        values: 1x19 0x40
      - series: up{job="sidelock-core", cluster="dead", instance="3"}
        values: 1x19 0x40
      - series: sidelock_raft_voters{cluster="dead", instance="1"}
        values: 3x60
      - series: sidelock_raft_voters{cluster="dead", instance="2"}
        values: 3x19 stale
      - series: sidelock_raft_voters{cluster="dead", instance="3"}
        values: 0x19 stale
      - series: up{job="sidelock-core", cluster="alive", instance="1"}
        values: 1x60
      - series: up{job="sidelock-core", cluster="alive", instance="2"}
        values: 1x60
      - series: up{job="sidelock-core", cluster="alive", instance="3"}
        values: 1x19 0x40
      - series: sidelock_raft_voters{cluster="alive", instance="1"}
        values: 3x60
    alert_rule_test:
      - eval_time: 10m
        alertname: SidelockNoQuorum
        exp_alerts: []
      - eval_time: 11m
        alertname: SidelockNoQuorum
        exp_alerts:
          - exp_labels: {severity: page, cluster: dead}
            exp_annotations:
              summary: No majority of the nodes is up
              description: "Nodes that are up: 1. Apps get no new locks, and lose the locks that they hold when their sidecar's session ends."
              runbook: https://sidelock.dev/docs/runbooks/no-quorum.md

  - name: quorum alert continues while all nodes are down
    interval: 1m
    input_series:
      - series: up{job="sidelock-core", instance="1"}
        values: 1x10 0x300
      - series: up{job="sidelock-core", instance="2"}
        values: 1x10 0x300
      - series: up{job="sidelock-core", instance="3"}
        values: 1x10 0x300
      - series: sidelock_raft_voters{instance="1"}
        values: 3x10 stale
    alert_rule_test:
      - eval_time: 5h
        alertname: SidelockNoQuorum
        exp_alerts:
          - exp_labels: {severity: page}
            exp_annotations:
              summary: No majority of the nodes is up
              description: "Nodes that are up: 0. Apps get no new locks, and lose the locks that they hold when their sidecar's session ends."
              runbook: https://sidelock.dev/docs/runbooks/no-quorum.md

  # At 5 min, an election takes half a minute. At 10 min, the leader stops for good.
  - name: no leader for a minute, not during an election
    interval: 30s
    input_series:
      - series: sidelock_raft_serving{instance="1"}
        values: 1x9 0x30
      - series: sidelock_raft_serving{instance="2"}
        values: 0x10 1x8 0x20
      - series: sidelock_raft_serving{instance="3"}
        values: 0x40
    alert_rule_test:
      - eval_time: 5m
        alertname: SidelockNoLeader
        exp_alerts: []
      - eval_time: 6m
        alertname: SidelockNoLeader
        exp_alerts: []
      - eval_time: 11m30s
        alertname: SidelockNoLeader
        exp_alerts:
          - exp_labels: {severity: page}
            exp_annotations:
              summary: No node leads the cluster
              description: Nodes are up, but none of them leads. Apps get no new locks, and lose the locks that they hold when their sidecar's session ends.
              runbook: https://sidelock.dev/docs/runbooks/no-leader.md

  # A rolling upgrade of three nodes needs two or three elections.
  - name: five elections in 15 minutes fire, three do not
    interval: 30s
    input_series:
      - series: sidelock_elections_total{cluster="restless", instance="1"}
        values: 1x5 2x5 3x5 4x5 5x5 6x5
      - series: sidelock_elections_total{cluster="upgraded", instance="1"}
        values: 1x5 2x5 3x5 4x20
    alert_rule_test:
      - eval_time: 5m
        alertname: SidelockLeaderFlapping
        exp_alerts: []
      - eval_time: 16m
        alertname: SidelockLeaderFlapping
        exp_alerts:
          - exp_labels: {severity: ticket, cluster: restless}
            exp_annotations:
              summary: The leader changes again and again
              description: There were 5 elections in 15 minutes. During each one, apps wait for locks for a second or two.
              runbook: https://sidelock.dev/docs/runbooks/leader-flapping.md

  - name: node down for five minutes, not during a restart
    interval: 30s
    input_series:
      - series: up{job="sidelock-core", instance="1"}
        values: 1x4 0x30
      - series: up{job="sidelock-core", instance="2"}
        values: 1x4 0x5 1x30
      - series: up{job="sidelock-sidecar", instance="3"}
        values: 0x40
    alert_rule_test:
      - eval_time: 5m
        alertname: SidelockNodeDown
        exp_alerts: []
      - eval_time: 10m
        alertname: SidelockNodeDown
        exp_alerts:
          - exp_labels: {severity: ticket, job: sidelock-core, instance: "1"}
            exp_annotations:
              summary: A node is down
              description: 1 does not answer. If a cluster of three nodes loses another one, apps get no locks.
              runbook: https://sidelock.dev/docs/runbooks/node-down.md

  # Of 100 syncs a minute, two take longer: on "slow" 100 to 500 ms, on "good" 10 to 100 ms.
  - name: slow disk
    interval: 1m
    input_series:
      - series: sidelock_log_sync_seconds_bucket{instance="slow", le="0.01"}
        values: 0+98x40
      - series: sidelock_log_sync_seconds_bucket{instance="slow", le="0.1"}
        values: 0+98x40
      - series: sidelock_log_sync_seconds_bucket{instance="slow", le="0.5"}
        values: 0+100x40
      - series: sidelock_log_sync_seconds_bucket{instance="slow", le="+Inf"}
        values: 0+100x40
      - series: sidelock_log_sync_seconds_bucket{instance="good", le="0.01"}
        values: 0+98x40
      - series: sidelock_log_sync_seconds_bucket{instance="good", le="0.1"}
        values: 0+100x40
      - series: sidelock_log_sync_seconds_bucket{instance="good", le="+Inf"}
        values: 0+100x40
    alert_rule_test:
      - eval_time: 5m
        alertname: SidelockFsyncSlow
        exp_alerts: []
      - eval_time: 15m
        alertname: SidelockFsyncSlow
        exp_alerts:
          - exp_labels: {severity: ticket, instance: slow}
            exp_annotations:
              summary: A node's disk is slow to sync
              description: 1 % of the log syncs on slow take longer than 300ms. Every grant by the cluster waits for a sync.
              runbook: https://sidelock.dev/docs/runbooks/fsync-slow.md

  # Node 2 falls behind. Node 3 catches up with 1,500 entries in 3 minutes. Node 4 is always 500 entries behind in the
  # log, and 2,000 entries behind in applying them.
  - name: nodes behind in receiving and in applying entries
    interval: 1m
    input_series:
      - series: sidelock_raft_replica_lag_entries{instance="1", node="2"}
        values: 0x4 1500+500x20
      - series: sidelock_raft_replica_lag_entries{instance="1", node="3"}
        values: 0x4 1500-500x3 0x20
      - series: sidelock_raft_replica_lag_entries{instance="1", node="4"}
        values: 500x25
      - series: sidelock_raft_lag_entries{instance="4"}
        values: 0x4 2000x20
    alert_rule_test:
      - eval_time: 8m
        alertname: SidelockReplicaLagging
        exp_alerts: []
      - eval_time: 10m
        alertname: SidelockReplicaLagging
        exp_alerts:
          - exp_labels: {severity: ticket, node: "2"}
            exp_annotations:
              summary: A node has fallen behind
              description: Node 2 is 4000 log entries behind. Until it catches up, it cannot help if another node fails.
              runbook: https://sidelock.dev/docs/runbooks/replica-lagging.md
          - exp_labels: {severity: ticket, instance: "4"}
            exp_annotations:
              summary: A node has fallen behind
              description: 4 is 2000 log entries behind. Until it catches up, it cannot help if another node fails.
              runbook: https://sidelock.dev/docs/runbooks/replica-lagging.md

  - name: snapshot failure
    interval: 1m
    input_series:
      - series: sidelock_snapshot_failures_total{instance="1"}
        values: 3x9 4x70
      - series: sidelock_snapshot_failures_total{instance="2"}
        values: 3x80
    alert_rule_test:
      - eval_time: 9m
        alertname: SidelockSnapshotFailing
        exp_alerts: []
      - eval_time: 15m
        alertname: SidelockSnapshotFailing
        exp_alerts:
          - exp_labels: {severity: ticket, instance: "1"}
            exp_annotations:
              summary: A node cannot create snapshots
              description: 1 failed to create a snapshot. Its log grows, and nodes that are far behind cannot catch up from it.
              runbook: https://sidelock.dev/docs/runbooks/snapshot-failing.md
      - eval_time: 75m
        alertname: SidelockSnapshotFailing
        exp_alerts: []

  - name: disk write failure
    interval: 1m
    input_series:
      # One scrape sees the failure before the process ends. Then a new process starts.
      - series: sidelock_storage_failed{instance="1"}
        values: 0x4 1 stale _ 0x20
      - series: sidelock_storage_failed{instance="2"}
        values: 0x10
    alert_rule_test:
      - eval_time: 4m
        alertname: SidelockStorageFailed
        exp_alerts: []
      - eval_time: 5m
        alertname: SidelockStorageFailed
        exp_alerts:
          - exp_labels: {severity: ticket, instance: "1"}
            exp_annotations:
              summary: A node could not write to its disk
              description: 1 accepts no more data and will stop. If a cluster of three nodes loses another one, apps get no locks.
              runbook: https://sidelock.dev/docs/runbooks/storage-failed.md
      - eval_time: 16m
        alertname: SidelockStorageFailed
        exp_alerts: []

  - name: a disk hangs, and another is only slow
    interval: 1m
    input_series:
      - series: sidelock_disk_pending_seconds{instance="1"}
        values: 0 0 30 90 0
      - series: sidelock_disk_pending_seconds{instance="2"}
        values: 4x4
    alert_rule_test:
      - eval_time: 1m
        alertname: SidelockDiskHung
        exp_alerts: []
      - eval_time: 2m
        alertname: SidelockDiskHung
        exp_alerts:
          - exp_labels: {severity: ticket, instance: "1"}
            exp_annotations:
              summary: A node's disk hangs
              description: 1 has waited 30s for a write or a sync. If a cluster of three nodes loses another one, apps get no locks.
              runbook: https://sidelock.dev/docs/runbooks/disk-hung.md
      - eval_time: 4m
        alertname: SidelockDiskHung
        exp_alerts: []

  # From 50 % free to none in 50 minutes.
  - name: disk fills up
    interval: 1m
    input_series:
      - series: sidelock_disk_free_bytes{instance="1"}
        values: 50000-1000x50
      - series: sidelock_disk_size_bytes{instance="1"}
        values: 100000x50
    alert_rule_test:
      - eval_time: 37m
        alertname: SidelockDiskFilling
        exp_alerts: []
      - eval_time: 42m
        alertname: SidelockDiskFilling
        exp_alerts:
          - exp_labels: {severity: ticket, instance: "1"}
            exp_annotations:
              summary: A node's disk is filling up
              description: Only 8% of the disk of 1 is free. A node with a full disk stops.
              runbook: https://sidelock.dev/docs/runbooks/disk-filling.md
      - eval_time: 46m
        alertname: SidelockDiskNearlyFull
        exp_alerts: []
      - eval_time: 47m
        alertname: SidelockDiskNearlyFull
        exp_alerts:
          - exp_labels: {severity: page, instance: "1"}
            exp_annotations:
              summary: A node's disk is nearly full
              description: Only 3% of the disk of 1 is free. A node with a full disk stops, and the other nodes may soon follow.
              runbook: https://sidelock.dev/docs/runbooks/disk-nearly-full.md

  # NTP usually corrects by up to 500 ppm. A single high value, as on node 3, is a measuring error.
  - name: slow clock
    interval: 30s
    input_series:
      - series: sidelock_clock_rate_error_ppm{instance="1"}
        values: 12x9 -6000x20
      - series: sidelock_clock_rate_error_ppm{instance="2"}
        values: 500x30
      - series: sidelock_clock_rate_error_ppm{instance="3"}
        values: 0x9 9000 0x20
    alert_rule_test:
      - eval_time: 5m
        alertname: SidelockClockRateSuspect
        exp_alerts: []
      - eval_time: 6m30s
        alertname: SidelockClockRateSuspect
        exp_alerts:
          - exp_labels: {severity: page, instance: "1"}
            exp_annotations:
              summary: A node's clock runs too fast or too slow
              description: The clock of 1 runs 6k ppm too fast or too slow. Beyond 10,000 ppm, a lock may have two holders.
              runbook: https://sidelock.dev/docs/runbooks/clock-rate-suspect.md

  - name: node that stalls
    interval: 1m
    input_series:
      - series: sidelock_stalls_total{instance="1"}
        values: 0+1x30
      - series: sidelock_stalls_total{instance="2"}
        values: 7x10 8x20
    alert_rule_test:
      - eval_time: 2m
        alertname: SidelockNodeStalling
        exp_alerts: []
      - eval_time: 20m
        alertname: SidelockNodeStalling
        exp_alerts:
          - exp_labels: {severity: ticket, instance: "1"}
            exp_annotations:
              summary: A node stops running for moments
              description: 1 stalled 15 times in 15 minutes. The locks of dead holders stay closed for longer.
              runbook: https://sidelock.dev/docs/runbooks/node-stalling.md

  # New authorities reach all nodes within five minutes. Node 3 lacks the rules from 5 to 25 min.
  - name: a difference fires only if it stays
    interval: 1m
    input_series:
      - series: sidelock_setting_differences{setting="tls-ca", instance="1"}
        values: 0x4 2x2 1x1 0x30
      - series: sidelock_setting_differences{setting="rules", instance="1"}
        values: 0x4 1x19 0x15
      - series: sidelock_setting_differences{setting="rules", instance="3"}
        values: 0x4 2x19 0x15
    alert_rule_test:
      - eval_time: 9m
        alertname: SidelockSettingsDiffer
        exp_alerts: []
      - eval_time: 16m
        alertname: SidelockSettingsDiffer
        exp_alerts:
          - exp_labels: {severity: ticket, setting: rules}
            exp_annotations:
              summary: The nodes of a cluster have different settings
              description: The nodes differ in --rules. The cluster follows the value of its leader, and some nodes may be unable to lead.
              runbook: https://sidelock.dev/docs/runbooks/settings-differ.md
      - eval_time: 26m
        alertname: SidelockSettingsDiffer
        exp_alerts: []

  - name: token keys are stale after 30 minutes, not between two fetches
    interval: 1m
    input_series:
      - series: sidelock_token_keys_age_seconds{job="sidelock-core", instance="1"}
        values: 0+60x40
      - series: sidelock_token_keys_age_seconds{job="sidelock-core", instance="2"}
        values: 300x40
    alert_rule_test:
      - eval_time: 29m
        alertname: SidelockTokenKeysStale
        exp_alerts: []
      - eval_time: 32m
        alertname: SidelockTokenKeysStale
        exp_alerts:
          - exp_labels: {severity: ticket, job: sidelock-core, instance: "1"}
            exp_annotations:
              summary: A node gets no keys from the token issuer
              description: 1 has got no keys of the token issuer for 30 minutes. It refuses tokens with a new key, and accepts those with a withdrawn one.
              runbook: https://sidelock.dev/docs/runbooks/token-keys-stale.md

  # The lines are dropped at 11 min.
  - name: dropped log lines fire for 15 minutes
    interval: 1m
    input_series:
      - series: sidelock_log_lines_dropped_total{job="sidelock-sidecar", instance="1"}
        values: 0x10 40x30
    alert_rule_test:
      - eval_time: 12m
        alertname: SidelockLogLinesDropped
        exp_alerts:
          - exp_labels: {severity: ticket, job: sidelock-sidecar, instance: "1"}
            exp_annotations:
              summary: A Sidelock process loses log lines
              description: 1 dropped log lines in the last 15 minutes, because its stderr is full or closed.
              runbook: https://sidelock.dev/docs/runbooks/log-lines-dropped.md
      - eval_time: 30m
        alertname: SidelockLogLinesDropped
        exp_alerts: []

  # The panic is at 11 min.
  - name: panic fires for an hour
    interval: 1m
    input_series:
      - series: sidelock_panics_total{job="sidelock-core", instance="1"}
        values: 0x10 1x100
      - series: sidelock_panics_total{job="sidelock-sidecar", instance="2"}
        values: 0x110
    alert_rule_test:
      - eval_time: 10m
        alertname: SidelockPanicked
        exp_alerts: []
      - eval_time: 60m
        alertname: SidelockPanicked
        exp_alerts:
          - exp_labels: {severity: ticket, job: sidelock-core, instance: "1"}
            exp_annotations:
              summary: A Sidelock process panicked
              description: A task of 1 panicked within the last hour. The process continues without that task.
              runbook: https://sidelock.dev/docs/runbooks/panicked.md
      - eval_time: 100m
        alertname: SidelockPanicked
        exp_alerts: []

  # At 10 min, "one" loses a pod and "all" its last one. The series of the other clusters end for harmless reasons.
  - name: nodes whose pods are Pending or gone
    interval: 1m
    input_series:
      - series: up{job="sidelock-core", cluster="one", instance="1"}
        values: 1x30
      - series: up{job="sidelock-core", cluster="one", instance="2"}
        values: 1x30
      - series: up{job="sidelock-core", cluster="one", instance="3"}
        values: 1x9 stale
      - series: sidelock_raft_voters{cluster="one", instance="1"}
        values: 3x30
      - series: up{job="sidelock-core", cluster="all", instance="1"}
        values: 1x9 stale
      - series: sidelock_raft_voters{cluster="all", instance="1"}
        values: 1x9 stale
      - series: up{job="sidelock-core", cluster="shrunk", instance="1"}
        values: 1x30
      - series: up{job="sidelock-core", cluster="shrunk", instance="2"}
        values: 1x9 stale
      - series: up{job="sidelock-core", cluster="shrunk", instance="3"}
        values: 1x9 stale
      - series: sidelock_raft_voters{cluster="shrunk", instance="1"}
        values: 3x9 1x20
      - series: up{job="sidelock-core", cell="relabelled", instance="1"}
        values: 1x9 stale
      - series: sidelock_raft_voters{cell="relabelled", instance="1"}
        values: 1x9 stale
      - series: up{job="sidelock-core", cell="relabelled", cluster="relabelled", instance="1"}
        values: _x10 1x20
      - series: sidelock_raft_voters{cell="relabelled", cluster="relabelled", instance="1"}
        values: _x10 1x20
    alert_rule_test:
      - eval_time: 13m
        alertname: SidelockNodeMissing
        exp_alerts: []
      - eval_time: 20m
        alertname: SidelockNodeMissing
        exp_alerts:
          - exp_labels: {severity: ticket, cluster: one}
            exp_annotations:
              summary: A node is missing
              description: 'Voters that Prometheus does not find: 1. Their pods may be Pending or gone.'
              runbook: https://sidelock.dev/docs/runbooks/node-missing.md
      - eval_time: 20m
        alertname: SidelockNoQuorum
        exp_alerts:
          - exp_labels: {severity: page, cluster: all}
            exp_annotations:
              summary: No majority of the nodes is up
              description: "Nodes that are up: 0. Apps get no new locks, and lose the locks that they hold when their sidecar's session ends."
              runbook: https://sidelock.dev/docs/runbooks/no-quorum.md
