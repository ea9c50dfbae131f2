# Several Sidelock clusters that share their locks. tests/deploy/k8s/fleet.py installs two and joins them.
- {name: a Sidelock cluster stands alone by default, none: Job/sidelock-fleet}
- {name: the job joins the other Sidelock cluster, values: {fleet: {name: eu-1, join: 'sidelock-core.locks.svc:5627'}}, of: Job/sidelock-fleet, at: 'spec.template.spec.containers[0].args', is: ['sh /keeper/keeper.sh fleet eu-1 sidelock-core.locks.svc:5627']}
- {name: the job runs after installs and upgrades, values: {fleet: {name: eu-1, join: 'a:5627'}}, of: Job/sidelock-fleet, at: 'metadata.annotations."helm.sh/hook"', has: post-install}
- {name: nobody may call the job of a fleet, values: {fleet: {name: eu-1, join: 'a:5627'}}, of: NetworkPolicy/sidelock-fleet, at: spec.ingress, absent: true}
- {name: a Sidelock cluster without a name joins nothing, values: {fleet: {join: 'a:5627'}}, refused: fleet.join needs fleet.name}
- {name: joining needs TLS, profile: dev, values: {fleet: {name: eu-1, join: 'a:5627'}}, refused: fleet.join needs}
- {name: the address of the other Sidelock cluster needs a port, values: {fleet: {name: eu-1, join: a}}, refused: join}
- {name: the name of a Sidelock cluster has no capitals, values: {fleet: {name: EU}}, refused: name}
- {name: the nodes of other Sidelock clusters may call 5627 if this one has a name, values: {fleet: {name: main}, networkPolicy: {operators: []}}, of: NetworkPolicy/sidelock-core, at: 'spec.ingress[2].from[0].podSelector.matchLabels', is: {app.kubernetes.io/name: sidelock, app.kubernetes.io/component: core}}
