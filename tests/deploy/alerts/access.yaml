# Alerts about the access rules.
rule_files: [../../../helm/sidelock/files/rules.yaml]
evaluation_interval: 30s

tests:
  # The file of node 1 is invalid from 5 min to 15 min. Node 2 reads a half-written file once.
  - name: rules that stay invalid fire until they are repaired
    interval: 1m
    input_series:
      - series: sidelock_rules_load_failed{job="sidelock-core", instance="1"}
        values: 0x4 1x9 0x10
      - series: sidelock_rules_load_failed{job="sidelock-core", instance="2"}
        values: 0x7 1 0x16
    alert_rule_test:
      - eval_time: 8m
        alertname: SidelockRulesNotLoaded
        exp_alerts:
          - exp_labels: {severity: ticket, job: sidelock-core, instance: "1"}
            exp_annotations:
              summary: A node cannot load its access rules
              description: 1 keeps its previous access rules, and would not start again with the present file.
              runbook: https://sidelock.dev/docs/runbooks/rules-not-loaded.md
      - eval_time: 16m
        alertname: SidelockRulesNotLoaded
        exp_alerts: []

  # Three claims are denied at 21 min.
  - name: denied claims fire for 15 minutes, held locks do not
    interval: 1m
    input_series:
      - series: sidelock_core_refusals_total{cluster="a", instance="1", code="forbidden"}
        values: 0x20 3x30
      - series: sidelock_core_refusals_total{cluster="b", instance="1", code="lock-held"}
        values: 0+100x50
    alert_rule_test:
      - eval_time: 22m
        alertname: SidelockClaimsForbidden
        exp_alerts:
          - exp_labels: {severity: ticket, cluster: a}
            exp_annotations:
              summary: The access rules deny claims
              description: No access rule allowed 3 claims in 15 minutes. The log of the leader names the sidecars and their locks.
              runbook: https://sidelock.dev/docs/runbooks/claims-forbidden.md
      - eval_time: 37m
        alertname: SidelockClaimsForbidden
        exp_alerts: []
