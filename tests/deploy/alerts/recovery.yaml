# Alerts about backups and drills. The time begins with 0, so these clusters start on the first day of 1970.
rule_files: [../../../helm/sidelock/files/rules.yaml]
evaluation_interval: 2h

tests:
  # The last backup of "nightly" was at 48 h, and the node that wrote it disappears at 50 h. "unscheduled" has no schedule.
  - name: a backup is overdue after 26 hours, whichever node wrote the last one
    interval: 2h
    input_series:
      - series: sidelock:backup_overdue:seconds{cluster="nightly"}
        values: 93600x60
      - series: sidelock_backup_last_success_seconds{cluster="nightly", instance="1"}
        values: 0x11 86400x48
      - series: sidelock_backup_last_success_seconds{cluster="nightly", instance="2"}
        values: 0x23 172800 stale
      - series: sidelock_backup_last_success_seconds{cluster="unscheduled", instance="3"}
        values: 0x60
    alert_rule_test:
      - eval_time: 74h
        alertname: SidelockBackupOverdue
        exp_alerts: []
      - eval_time: 78h
        alertname: SidelockBackupOverdue
        exp_alerts:
          - exp_labels: {severity: ticket, cluster: nightly}
            exp_annotations:
              summary: There is no recent backup
              description: No backup has succeeded for 1d 6h 0m 0s. If the cluster is lost, all later changes are lost, too.
              runbook: https://sidelock.dev/docs/runbooks/backup-overdue.md

  # The first drill is at 24 h.
  - name: a drill is overdue after a week
    interval: 2h
    input_series:
      - series: sidelock:drill_overdue:seconds
        values: 612000x120
      - series: sidelock_drill_last_success_seconds{instance="1"}
        values: 0x11 86400x110
    alert_rule_test:
      - eval_time: 194h
        alertname: SidelockDrillOverdue
        exp_alerts: []
      - eval_time: 198h
        alertname: SidelockDrillOverdue
        exp_alerts:
          - exp_labels: {severity: ticket}
            exp_annotations:
              summary: Nobody knows whether the backups can be restored
              description: No drill has succeeded for 7d 6h 0m 0s. Perhaps no new cluster can start from the backups.
              runbook: https://sidelock.dev/docs/runbooks/drill-overdue.md
