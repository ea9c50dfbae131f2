# Alerts about the memory budget of sidecars and the quota of the lock table.
rule_files: [../../../helm/sidelock/files/rules.yaml]
evaluation_interval: 1m

tests:
  - name: one large use or a large sum fires, a burst or a sidecar without a budget does not
    interval: 1m
    input_series:
      - series: sidelock_memory_budget_bytes{cluster="a", instance="one-use"}
        values: 1000x20
      - series: sidelock_memory_used_bytes{cluster="a", instance="one-use", use="claims"}
        values: 675x20
      - series: sidelock_memory_used_bytes{cluster="a", instance="one-use", use="connections"}
        values: 10x20
      - series: sidelock_memory_budget_bytes{cluster="a", instance="sum"}
        values: 1000x20
      - series: sidelock_memory_used_bytes{cluster="a", instance="sum", use="claims"}
        values: 450x20
      - series: sidelock_memory_used_bytes{cluster="a", instance="sum", use="connections"}
        values: 400x20
      - series: sidelock_memory_budget_bytes{cluster="a", instance="below"}
        values: 1000x20
      - series: sidelock_memory_used_bytes{cluster="a", instance="below", use="claims"}
        values: 590x20
      - series: sidelock_memory_used_bytes{cluster="a", instance="below", use="connections"}
        values: 200x20
      - series: sidelock_memory_budget_bytes{cluster="a", instance="burst"}
        values: 1000x20
      - series: sidelock_memory_used_bytes{cluster="a", instance="burst", use="requests"}
        values: 0x5 750x2 0x12
      - series: sidelock_memory_budget_bytes{cluster="a", instance="unlimited"}
        values: 0x20
      - series: sidelock_memory_used_bytes{cluster="a", instance="unlimited", use="claims"}
        values: 9000x20
    alert_rule_test:
      - eval_time: 4m
        alertname: SidelockSidecarMemoryFilling
        exp_alerts: []
      - eval_time: 8m
        alertname: SidelockSidecarMemoryFilling
        exp_alerts:
          - exp_labels: {severity: ticket, cluster: a, instance: one-use}
            exp_annotations:
              summary: A sidecar's memory budget is filling up
              description: 'one-use is at 90% of what its memory budget allows. At 100 %, its apps get 429 `overloaded`.'
              runbook: https://sidelock.dev/docs/runbooks/sidecar-memory-filling.md
          - exp_labels: {severity: ticket, cluster: a, instance: sum}
            exp_annotations:
              summary: A sidecar's memory budget is filling up
              description: 'sum is at 85% of what its memory budget allows. At 100 %, its apps get 429 `overloaded`.'
              runbook: https://sidelock.dev/docs/runbooks/sidecar-memory-filling.md

  - name: refusals of a sidecar fire for 15 minutes, those of its caches do not
    interval: 1m
    input_series:
      - series: sidelock_memory_refusals_total{cluster="a", instance="1", use="claims"}
        values: 0x20 3x30
      - series: sidelock_memory_refusals_total{cluster="a", instance="1", use="redis"}
        values: 0x50
      - series: sidelock_memory_refusals_total{cluster="a", instance="1", use="caches"}
        values: 0+5x50
    alert_rule_test:
      - eval_time: 20m
        alertname: SidelockSidecarMemoryFull
        exp_alerts: []
      - eval_time: 22m
        alertname: SidelockSidecarMemoryFull
        exp_alerts:
          - exp_labels: {severity: ticket, cluster: a, instance: "1", use: claims}
            exp_annotations:
              summary: A sidecar refuses work because its memory budget is full
              description: '1 had no room for claims 3 times in 15 minutes. Renewals and releases still work.'
              runbook: https://sidelock.dev/docs/runbooks/sidecar-memory-full.md
      - eval_time: 40m
        alertname: SidelockSidecarMemoryFull
        exp_alerts: []

  # One identity alone is refused at 800 bytes, so 720 bytes are 90 %.
  - name: one large identity or many small ones fire once for each cluster, a table without a quota does not
    interval: 1m
    input_series:
      - series: sidelock_table_quota_bytes{cluster="one-identity", instance="1"}
        values: 1000x20
      - series: sidelock_table_claim_bytes{cluster="one-identity", instance="1"}
        values: 720x20
      - series: sidelock_table_largest_identity_bytes{cluster="one-identity", instance="1"}
        values: 720x20
      - series: sidelock_table_quota_bytes{cluster="one-identity", instance="2"}
        values: 1000x20
      - series: sidelock_table_claim_bytes{cluster="one-identity", instance="2"}
        values: 700x20
      - series: sidelock_table_largest_identity_bytes{cluster="one-identity", instance="2"}
        values: 700x20
      - series: sidelock_table_quota_bytes{cluster="many", instance="1"}
        values: 1000x20
      - series: sidelock_table_claim_bytes{cluster="many", instance="1"}
        values: 840x20
      - series: sidelock_table_largest_identity_bytes{cluster="many", instance="1"}
        values: 40x20
      - series: sidelock_table_quota_bytes{cluster="below", instance="1"}
        values: 1000x20
      - series: sidelock_table_claim_bytes{cluster="below", instance="1"}
        values: 720x20
      - series: sidelock_table_largest_identity_bytes{cluster="below", instance="1"}
        values: 40x20
      - series: sidelock_table_quota_bytes{cluster="unlimited", instance="1"}
        values: 0x20
      - series: sidelock_table_claim_bytes{cluster="unlimited", instance="1"}
        values: 9000x20
      - series: sidelock_table_largest_identity_bytes{cluster="unlimited", instance="1"}
        values: 9000x20
    alert_rule_test:
      - eval_time: 4m
        alertname: SidelockTableFilling
        exp_alerts: []
      - eval_time: 8m
        alertname: SidelockTableFilling
        exp_alerts:
          - exp_labels: {severity: ticket, cluster: one-identity}
            exp_annotations:
              summary: The lock table is filling up
              description: 'The lock table is at 90% of what its quota allows. At 100 %, the largest identity gets 429 `table-full`.'
              runbook: https://sidelock.dev/docs/runbooks/table-filling.md
          - exp_labels: {severity: ticket, cluster: many}
            exp_annotations:
              summary: The lock table is filling up
              description: 'The lock table is at 85% of what its quota allows. At 100 %, the largest identity gets 429 `table-full`.'
              runbook: https://sidelock.dev/docs/runbooks/table-filling.md

  - name: table-full fires for 15 minutes, other refusals do not
    interval: 1m
    input_series:
      - series: sidelock_core_refusals_total{cluster="a", instance="1", code="table-full"}
        values: 0x20 3x30
      - series: sidelock_core_refusals_total{cluster="a", instance="1", code="lock-held"}
        values: 0+5x50
    alert_rule_test:
      - eval_time: 20m
        alertname: SidelockTableFull
        exp_alerts: []
      - eval_time: 22m
        alertname: SidelockTableFull
        exp_alerts:
          - exp_labels: {severity: ticket, cluster: a}
            exp_annotations:
              summary: Claims are refused because the lock table is full
              description: '3 claims were refused with `table-full` in 15 minutes. Renewals, releases and breaks still work.'
              runbook: https://sidelock.dev/docs/runbooks/table-full.md
      - eval_time: 40m
        alertname: SidelockTableFull
        exp_alerts: []
