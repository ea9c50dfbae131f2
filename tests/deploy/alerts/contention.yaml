# Alerts about queues, hand-overs, recalls, deadlocks and lock order.
rule_files: [../../../helm/sidelock/files/rules.yaml]
evaluation_interval: 30s

tests:
  - name: refusals because of a limit fire, refusals because the lock is held do not
    interval: 1m
    input_series:
      - series: sidelock_core_refusals_total{instance="1", code="quota-exceeded"}
        values: 0+4x30
      - series: sidelock_core_refusals_total{instance="1", code="semaphore-limit"}
        values: 0x10 3x20
      - series: sidelock_core_refusals_total{instance="1", code="lock-held"}
        values: 0+1000x30
    alert_rule_test:
      - eval_time: 1m
        alertname: SidelockGrantsRefused
        exp_alerts: []
      - eval_time: 20m
        alertname: SidelockGrantsRefused
        exp_alerts:
          - exp_labels: {severity: ticket, code: quota-exceeded}
            exp_annotations:
              summary: Claims are refused because of a limit
              description: 60 claims were refused with quota-exceeded in 15 minutes.
              runbook: https://sidelock.dev/docs/runbooks/grants-refused.md

  # The sidecars' metric of the same name includes the time for which apps hold delegated locks. The alert ignores it.
  - name: slow hand-overs
    interval: 1m
    input_series:
      - series: sidelock_hand_over_seconds_bucket{job="sidelock-core", cluster="slow", instance="1", le="0.1"}
        values: 0+90x40
      - series: sidelock_hand_over_seconds_bucket{job="sidelock-core", cluster="slow", instance="1", le="1"}
        values: 0+100x40
      - series: sidelock_hand_over_seconds_bucket{job="sidelock-core", cluster="slow", instance="1", le="+Inf"}
        values: 0+100x40
      - series: sidelock_hand_over_seconds_bucket{job="sidelock-core", cluster="good", instance="2", le="0.1"}
        values: 0+100x40
      - series: sidelock_hand_over_seconds_bucket{job="sidelock-core", cluster="good", instance="2", le="+Inf"}
        values: 0+100x40
      - series: sidelock_hand_over_seconds_bucket{job="sidelock-sidecar", cluster="good", instance="3", le="0.1"}
        values: 0+50x40
      - series: sidelock_hand_over_seconds_bucket{job="sidelock-sidecar", cluster="good", instance="3", le="1"}
        values: 0+100x40
      - series: sidelock_hand_over_seconds_bucket{job="sidelock-sidecar", cluster="good", instance="3", le="+Inf"}
        values: 0+100x40
    alert_rule_test:
      - eval_time: 5m
        alertname: SidelockHandOverSlow
        exp_alerts: []
      - eval_time: 20m
        alertname: SidelockHandOverSlow
        exp_alerts:
          - exp_labels: {severity: ticket, cluster: slow}
            exp_annotations:
              summary: Free locks reach their waiters late
              description: 1 % of the free locks take longer than 910ms to reach the next waiter. Apps wait for locks that nobody holds.
              runbook: https://sidelock.dev/docs/runbooks/hand-over-slow.md

  # "grows" starts at 20 waiting claims. "busy" always has 500. "burst" has 900 for five minutes.
  - name: growing queue
    interval: 1m
    input_series:
      - series: sidelock_claims{cluster="grows", instance="1", state="queued"}
        values: 20x40 21+5x60
      - series: sidelock_claims{cluster="busy", instance="2", state="queued"}
        values: 500x100
      - series: sidelock_claims{cluster="burst", instance="3", state="queued"}
        values: 20x60 900x4 20x40
      - series: sidelock_claims{cluster="grows", instance="1", state="granted"}
        values: 900x100
    promql_expr_test:
      - expr: max_over_time(ALERTS{alertname="SidelockQueueGrowing", cluster!="grows"}[100m])
        eval_time: 100m
        exp_samples: []
    alert_rule_test:
      - eval_time: 45m
        alertname: SidelockQueueGrowing
        exp_alerts: []
      - eval_time: 71m
        alertname: SidelockQueueGrowing
        exp_alerts:
          - exp_labels: {severity: ticket, cluster: grows}
            exp_annotations:
              summary: More and more claims wait
              description: 121 claims wait, at least twice as many as half an hour ago. Apps get their locks later and later.
              runbook: https://sidelock.dev/docs/runbooks/queue-growing.md

  # The counter of "jobs/" does not grow.
  - name: waits beyond the budget of a policy
    interval: 1m
    input_series:
      - series: sidelock_wait_budget_exceeded_total{cluster="a", instance="1", policy="orders/"}
        values: 0x9 3x40
      - series: sidelock_wait_budget_exceeded_total{cluster="a", instance="2", policy="orders/"}
        values: 7x50
      - series: sidelock_wait_budget_exceeded_total{cluster="a", instance="1", policy="jobs/"}
        values: 5x50
    alert_rule_test:
      - eval_time: 9m
        alertname: SidelockWaitBudgetExceeded
        exp_alerts: []
      - eval_time: 20m
        alertname: SidelockWaitBudgetExceeded
        exp_alerts:
          - exp_labels: {severity: ticket, cluster: a, policy: orders/}
            exp_annotations:
              summary: Claims wait longer than their policy intends
              description: 3 waits in 15 minutes exceeded the budget of the policy "orders/".
              runbook: https://sidelock.dev/docs/runbooks/wait-budget-exceeded.md
      - eval_time: 30m
        alertname: SidelockWaitBudgetExceeded
        exp_alerts: []

  - name: unanswered recall
    interval: 30s
    input_series:
      - series: sidelock_recall_oldest_seconds{cluster="a", instance="1"}
        values: 0x9 0+30x10
      - series: sidelock_recall_oldest_seconds{cluster="b", instance="2"}
        values: 0x9 0 25 0x10
    alert_rule_test:
      - eval_time: 6m
        alertname: SidelockRecallUnanswered
        exp_alerts: []
      - eval_time: 7m
        alertname: SidelockRecallUnanswered
        exp_alerts:
          - exp_labels: {severity: ticket, cluster: a}
            exp_annotations:
              summary: A sidecar does not return a lock
              description: The cluster recalled the lock 2m 0s ago. Apps in other pods wait for it.
              runbook: https://sidelock.dev/docs/runbooks/recall-unanswered.md

  # Only the leader counts. The alert ends after an hour.
  - name: deadlocks and lock-order inversions
    interval: 1m
    input_series:
      - series: sidelock_deadlocks_total{instance="1"}
        values: 4x9 5x80
      - series: sidelock_deadlocks_total{instance="2"}
        values: 2x90
      - series: sidelock_lock_order_inversions_total{instance="1"}
        values: 0x9 1x80
      - series: sidelock_lock_order_inversions_total{instance="2"}
        values: 0x90
    alert_rule_test:
      - eval_time: 9m
        alertname: SidelockDeadlock
        exp_alerts: []
      - eval_time: 60m
        alertname: SidelockDeadlock
        exp_alerts:
          - exp_labels: {severity: ticket}
            exp_annotations:
              summary: Apps waited for each other's locks
              description: 'Deadlocks in the last hour: 1. Each was resolved by refusing one claim with 409 `deadlock`.'
              runbook: https://sidelock.dev/docs/runbooks/deadlock.md
      - eval_time: 80m
        alertname: SidelockDeadlock
        exp_alerts: []
      - eval_time: 9m
        alertname: SidelockLockOrderInverted
        exp_alerts: []
      - eval_time: 60m
        alertname: SidelockLockOrderInverted
        exp_alerts:
          - exp_labels: {severity: ticket}
            exp_annotations:
              summary: Apps take the same locks in opposite orders
              description: 'Inversions in the last hour: 1. They can lead to a deadlock.'
              runbook: https://sidelock.dev/docs/runbooks/lock-order-inverted.md
