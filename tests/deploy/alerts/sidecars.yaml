# Alerts about the sidecars: read-only mode and lost leases.
rule_files: [../../../helm/sidelock/files/rules.yaml]
evaluation_interval: 30s

tests:
  - name: read-only for two minutes fires, for one minute does not
    interval: 30s
    input_series:
      - series: sidelock_mode{cluster="a", instance="1", mode="read-only"}
        values: 0x9 1x20
      - series: sidelock_mode{cluster="a", instance="1", mode="normal"}
        values: 1x9 0x20
      - series: sidelock_mode{cluster="b", instance="2", mode="read-only"}
        values: 0x9 1x1 0x20
    alert_rule_test:
      - eval_time: 6m
        alertname: SidelockSidecarReadOnly
        exp_alerts: []
      - eval_time: 8m
        alertname: SidelockSidecarReadOnly
        exp_alerts:
          - exp_labels: {severity: ticket, cluster: a}
            exp_annotations:
              summary: Sidecars get no answers from the cluster
              description: 'Sidecars that are read-only: 1. The apps next to them get no new locks.'
              runbook: https://sidelock.dev/docs/runbooks/sidecar-read-only.md

  # In cluster "a", the tunnels move from one node to another. In "b", there is one for two minutes.
  - name: tunnels fire only if they stay
    interval: 1m
    input_series:
      - series: sidelock_tunnels_carried{cluster="a", instance="1"}
        values: 0x1 2x2 0x10
      - series: sidelock_tunnels_carried{cluster="a", instance="2"}
        values: 0x4 2x10
      - series: sidelock_tunnels_carried{cluster="b", instance="3"}
        values: 0x5 1x1 0x10
    alert_rule_test:
      - eval_time: 6m
        alertname: SidelockSidecarsTunnelled
        exp_alerts: []
      - eval_time: 8m
        alertname: SidelockSidecarsTunnelled
        exp_alerts:
          - exp_labels: {severity: ticket, cluster: a}
            exp_annotations:
              summary: Sidecars reach the leader only through another node
              description: 'Connections that nodes carry for sidecars: 2. The direct way to the leader is broken.'
              runbook: https://sidelock.dev/docs/runbooks/sidecars-tunnelled.md

  # In cluster "a", one of two sidecars loses three leases. In "b", both lose one. In "c", claims only expire.
  - name: lost leases
    interval: 1m
    input_series:
      - series: up{job="sidelock-sidecar", cluster="a", instance="1"}
        values: 1x30
      - series: up{job="sidelock-sidecar", cluster="a", instance="2"}
        values: 1x30
      - series: sidelock_claims_ended_total{cluster="a", instance="1", state="lost"}
        values: 0x9 3x20
      - series: sidelock_claims_ended_total{cluster="a", instance="2", state="lost"}
        values: 0x30
      - series: up{job="sidelock-sidecar", cluster="b", instance="3"}
        values: 1x30
      - series: up{job="sidelock-sidecar", cluster="b", instance="4"}
        values: 1x30
      - series: sidelock_claims_ended_total{cluster="b", instance="3", state="lost"}
        values: 0x9 1x20
      - series: sidelock_claims_ended_total{cluster="b", instance="4", state="lost"}
        values: 5x9 6x20
      - series: up{job="sidelock-sidecar", cluster="c", instance="5"}
        values: 1x30
      - series: sidelock_claims_ended_total{cluster="c", instance="5", state="expired"}
        values: 0x9 1+1x20
      - series: sidelock_claims_ended_total{cluster="c", instance="5", state="lost"}
        values: 0x30
    alert_rule_test:
      - eval_time: 9m
        alertname: SidelockLeasesLost
        exp_alerts: []
      - eval_time: 20m
        alertname: SidelockLeasesLost
        exp_alerts:
          - exp_labels: {severity: ticket, cluster: a}
            exp_annotations:
              summary: Apps lost locks that they had renewed
              description: 3 leases were lost in 15 minutes although their apps had renewed them. The apps had to stop their work.
              runbook: https://sidelock.dev/docs/runbooks/leases-lost.md
          - exp_labels: {severity: ticket, cluster: b}
            exp_annotations:
              summary: Apps lost locks that they had renewed
              description: 2 leases were lost in 15 minutes although their apps had renewed them. The apps had to stop their work.
              runbook: https://sidelock.dev/docs/runbooks/leases-lost.md
      - eval_time: 9m
        alertname: SidelockLeasesLostWidely
        exp_alerts: []
      - eval_time: 20m
        alertname: SidelockLeasesLostWidely
        exp_alerts:
          - exp_labels: {severity: page, cluster: b}
            exp_annotations:
              summary: Many sidecars lost locks that their apps had renewed
              description: 2 sidecars lost leases within 15 minutes. Their apps had to stop their work.
              runbook: https://sidelock.dev/docs/runbooks/leases-lost-widely.md
