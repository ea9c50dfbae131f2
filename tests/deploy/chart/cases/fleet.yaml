# Several Sidelock clusters that share their locks.
- {name: a Sidelock cluster stands alone by default, none: Job/sidelock-fleet*}
- {name: the job joins the other Sidelock cluster, values: {fleet: {name: eu-1, join: 'sidelock-core.locks.svc:5627'}}, of: Job/sidelock-fleet-*, at: 'spec.template.spec.containers[0].args', is: [keeper, fleet, eu-1, 'sidelock-core.locks.svc:5627', --timeout=270s, '--node-url=https://sidelock-core-{ordinal}.sidelock-nodes.locks.svc.cluster.local:5627', --period=5s]}
- {name: the job runs after installs and upgrades, values: {fleet: {name: eu-1, join: 'a:5627'}}, of: Job/sidelock-fleet-*, at: 'metadata.annotations."helm.sh/hook"', has: post-install}
- {name: nobody may call the job of a fleet, values: {fleet: {name: eu-1, join: 'a:5627'}}, of: NetworkPolicy/sidelock-fleet, at: spec.ingress, absent: true}
- {name: a Sidelock cluster without a name joins nothing, values: {fleet: {join: 'a:5627'}}, refused: fleet.join needs fleet.name}
- {name: joining needs TLS, profile: dev, values: {fleet: {name: eu-1, join: 'a:5627'}}, refused: fleet.join needs}
- {name: the address of the other Sidelock cluster needs a port, values: {fleet: {name: eu-1, join: a}}, refused: join}
- {name: the name of a Sidelock cluster has no capitals, values: {fleet: {name: EU}}, refused: name}
- name: nodes of other Sidelock clusters, and their jobs that join or set policies, may call 5627 if this one has a name
  values: {fleet: {name: main}, networkPolicy: {operators: []}}
  of: NetworkPolicy/sidelock-core
  at: spec.ingress[2].from
  is:
    - namespaceSelector: {}
      podSelector:
        matchExpressions:
          - {key: app.kubernetes.io/name, operator: In, values: [sidelock]}
          - {key: app.kubernetes.io/component, operator: In, values: [core, fleet, policies]}
- {name: the nodes of the first cluster know its name, values: {fleet: {name: us-1}}, of: StatefulSet/sidelock-core, at: 'spec.template.spec.containers[0].env[name=SIDELOCK_FLEET_NAME].value', is: us-1}
- {name: the job has no rights in Kubernetes, values: {fleet: {name: eu-1, join: 'a:5627'}}, of: Job/sidelock-fleet-*, at: spec.template.spec.automountServiceAccountToken, is: false}
