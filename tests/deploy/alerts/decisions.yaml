# The objective and its burn rates. Alerts that need days of data are in days.yaml.
rule_files: [../../../helm/sidelock/files/rules.yaml]
evaluation_interval: 1m

tests:
  # 100 decisions a second. After 6 hours, one in twenty fails for two minutes.
  - name: 5 % failures for two minutes do not page
    interval: 30s
    input_series:
      - series: sidelock_decisions_total{instance="a", outcome="granted"}
        values: 0+3000x720 2162850+2850x3 2174400+3000x120
      - series: sidelock_decisions_total{instance="a", outcome="failed"}
        values: 0+0x720 150+150x3 600+0x120
    promql_expr_test:
      - expr: max_over_time(ALERTS{alertname="SidelockDecisionsFailing"}[7h])
        eval_time: 7h
        exp_samples: []
      # The recording rule did see the failures.
      - expr: max_over_time(sidelock:decisions_bad:ratio5m[1h]) > bool 0.0199
        eval_time: 7h
        exp_samples:
          - value: 1
    alert_rule_test:
      - eval_time: 6h2m
        alertname: SidelockDecisionsFailing
        exp_alerts: []
      - eval_time: 7h
        alertname: SidelockDecisionsFailingSlowly
        exp_alerts: []

  - name: steady 5 % page within ten minutes
    interval: 30s
    input_series:
      - series: sidelock_decisions_total{instance="a", outcome="granted"}
        values: 0+3000x720 2162850+2850x60
      - series: sidelock_decisions_total{instance="a", outcome="late"}
        values: 0+0x720 150+150x60
    alert_rule_test:
      - eval_time: 6h5m
        alertname: SidelockDecisionsFailing
        exp_alerts: []
      - eval_time: 6h10m
        alertname: SidelockDecisionsFailing
        exp_alerts:
          - exp_labels: {severity: page}
            exp_annotations:
              summary: Too many lock requests fail or are decided too late
              description: 0.8333% of all decisions fail or come late. Apps get errors, or wait for too long.
              runbook: https://sidelock.dev/docs/runbooks/decisions-failing.md

  - name: total loss pages within two minutes, and the alert ends soon after it
    interval: 30s
    input_series:
      - series: sidelock_decisions_total{instance="a", outcome="granted"}
        values: 0+3000x720 2160000+0x39 2163000+3000x80
      - series: sidelock_decisions_total{instance="a", outcome="failed"}
        values: 0+0x720 3000+3000x39 120000+0x80
    alert_rule_test:
      - eval_time: 6h
        alertname: SidelockDecisionsFailing
        exp_alerts: []
      - eval_time: 6h2m
        alertname: SidelockDecisionsFailing
        exp_alerts:
          - exp_labels: {severity: page}
            exp_annotations:
              summary: Too many lock requests fail or are decided too late
              description: 3.333% of all decisions fail or come late. Apps get errors, or wait for too long.
              runbook: https://sidelock.dev/docs/runbooks/decisions-failing.md
      # The loss lasted 20 minutes. The alert has ended half an hour later.
      - eval_time: 6h55m
        alertname: SidelockDecisionsFailing
        exp_alerts: []

  # The limit is six times the error budget: 0.3 % over six hours.
  - name: 0.4 % page within six hours, 0.2 % do not
    interval: 1m
    input_series:
      - series: sidelock_decisions_total{cluster="worse", instance="a", outcome="granted"}
        values: 0+10000x360 3609960+9960x420
      - series: sidelock_decisions_total{cluster="worse", instance="a", outcome="failed"}
        values: 0+0x360 40+40x420
      - series: sidelock_decisions_total{cluster="better", instance="b", outcome="granted"}
        values: 0+10000x360 3609980+9980x420
      - series: sidelock_decisions_total{cluster="better", instance="b", outcome="failed"}
        values: 0+0x360 20+20x420
    alert_rule_test:
      - eval_time: 13h
        alertname: SidelockDecisionsFailing
        exp_alerts:
          - exp_labels: {severity: page, cluster: worse}
            exp_annotations:
              summary: Too many lock requests fail or are decided too late
              description: 0.4% of all decisions fail or come late. Apps get errors, or wait for too long.
              runbook: https://sidelock.dev/docs/runbooks/decisions-failing.md

  # Two decisions a minute. In "dead", all of them fail after 6 hours.
  - name: single failure in a quiet night does not page, many do
    interval: 1m
    input_series:
      - series: sidelock_decisions_total{cluster="well", instance="a", outcome="granted"}
        values: 0+2x420
      - series: sidelock_decisions_total{cluster="well", instance="a", outcome="failed"}
        values: 0x360 1x60
      - series: sidelock_decisions_total{cluster="dead", instance="b", outcome="granted"}
        values: 0+2x360 720x60
      - series: sidelock_decisions_total{cluster="dead", instance="b", outcome="failed"}
        values: 0x360 2+2x60
    promql_expr_test:
      - expr: max_over_time(ALERTS{alertname="SidelockDecisionsFailing", cluster="well"}[7h])
        eval_time: 7h
        exp_samples: []
    alert_rule_test:
      - eval_time: 6h5m
        alertname: SidelockDecisionsFailing
        exp_alerts:
          - exp_labels: {severity: page, cluster: dead}
            exp_annotations:
              summary: Too many lock requests fail or are decided too late
              description: 8.333% of all decisions fail or come late. Apps get errors, or wait for too long.
              runbook: https://sidelock.dev/docs/runbooks/decisions-failing.md
