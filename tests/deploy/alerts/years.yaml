# Alerts that need years. The time begins with 0, which is the first day of 1970.
rule_files: [../../../helm/sidelock/files/rules.yaml]
evaluation_interval: 30d

tests:
  # In 1973, the time 0 can only mean "never".
  - name: there was never a backup
    interval: 30d
    input_series:
      - series: sidelock:backup_overdue:seconds
        values: 93600x50
      - series: sidelock_backup_last_success_seconds{instance="1"}
        values: 0x50
    alert_rule_test:
      - eval_time: 1200d
        alertname: SidelockBackupOverdue
        exp_alerts:
          - exp_labels: {severity: ticket}
            exp_annotations:
              summary: There is no recent backup
              description: No backup has succeeded yet. If the cluster is lost, all later changes are lost, too.
              runbook: https://sidelock.dev/docs/runbooks/backup-overdue.md
