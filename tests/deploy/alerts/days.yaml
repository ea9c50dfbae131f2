# Alerts that need days of data. They are evaluated less often than those in the other files.
rule_files: [../../../helm/sidelock/files/rules.yaml]
evaluation_interval: 5m

tests:
  # "renewed" and "forgotten" are valid for 24 hours. "renewed" is always renewed after 12 hours, "forgotten" only once.
  # "yearly" has five days left at the end.
  - name: certificates that are not renewed
    interval: 5m
    input_series:
      - series: sidelock_certificate_valid_seconds{job="sidelock-core", instance="renewed"}
        values: 86400-300x143 86400-300x143 86400-300x143
      - series: sidelock_certificate_valid_seconds{job="sidelock-core", instance="forgotten"}
        values: 86400-300x143 86400-300x287
      - series: sidelock_certificate_valid_seconds{job="sidelock-core", instance="yearly"}
        values: 1641600-300x4032
    alert_rule_test:
      - eval_time: 11h45m
        alertname: SidelockCertificateExpiring
        exp_alerts: []
      - eval_time: 28h50m
        alertname: SidelockCertificateExpiring
        exp_alerts: []
      - eval_time: 30h
        alertname: SidelockCertificateExpiring
        exp_alerts:
          - exp_labels: {severity: ticket, job: sidelock-core, instance: forgotten}
            exp_annotations:
              summary: A certificate was not renewed
              description: The certificate chain of forgotten is valid for another 6h 0m 0s. After that, its connections fail.
              runbook: https://sidelock.dev/docs/runbooks/certificate-expiring.md
      - eval_time: 14d
        alertname: SidelockCertificateExpiring
        exp_alerts:
          - exp_labels: {severity: ticket, job: sidelock-core, instance: yearly}
            exp_annotations:
              summary: A certificate was not renewed
              description: The certificate chain of yearly is valid for another 5d 0h 0m 0s. After that, its connections fail.
              runbook: https://sidelock.dev/docs/runbooks/certificate-expiring.md

  # "mended" failed at 0.3 % until a day ago.
  - name: 0.1 % for days fires, 0.04 % does not, refusals do not count
    interval: 1m
    input_series:
      - series: sidelock_decisions_total{cluster="worse", instance="a", outcome="granted"}
        values: 0+9990x4320
      - series: sidelock_decisions_total{cluster="worse", instance="a", outcome="failed"}
        values: 0+10x4320
      - series: sidelock_decisions_total{cluster="better", instance="b", outcome="granted"}
        values: 0+996x4320
      - series: sidelock_decisions_total{cluster="better", instance="b", outcome="refused"}
        values: 0+9000x4320
      - series: sidelock_decisions_total{cluster="better", instance="b", outcome="failed"}
        values: 0+4x4320
      - series: sidelock_decisions_total{cluster="mended", instance="c", outcome="granted"}
        values: 0+9970x2880 28723600+10000x1440
      - series: sidelock_decisions_total{cluster="mended", instance="c", outcome="failed"}
        values: 0+30x2880 86400+0x1440
    alert_rule_test:
      - eval_time: 3d
        alertname: SidelockDecisionsFailingSlowly
        exp_alerts:
          - exp_labels: {severity: ticket, cluster: worse}
            exp_annotations:
              summary: A few decisions have failed for days
              description: 0.1% of the decisions of the last three days failed or came late. The objective allows 0.05 %.
              runbook: https://sidelock.dev/docs/runbooks/decisions-failing-slowly.md
      - eval_time: 3d
        alertname: SidelockDecisionsFailing
        exp_alerts: []
