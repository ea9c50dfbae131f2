# The quota of the lock table.
- {name: a quarter of the default limit, of: StatefulSet/sidelock-core, at: 'spec.template.spec.containers[name=core].env[name=SIDELOCK_TABLE_QUOTA].value', is: "268435456"}
- {name: a limit with a fraction, values: {core: {resources: {limits: {memory: 1.5Gi}}}}, of: StatefulSet/sidelock-core, at: 'spec.template.spec.containers[name=core].env[name=SIDELOCK_TABLE_QUOTA].value', is: "402653184"}
- {name: a limit with a decimal unit, values: {core: {resources: {limits: {memory: 1500M}}}}, of: StatefulSet/sidelock-core, at: 'spec.template.spec.containers[name=core].env[name=SIDELOCK_TABLE_QUOTA].value', is: "375000000"}
- {name: a limit with an exponent, values: {core: {resources: {limits: {memory: '1e9'}}}}, of: StatefulSet/sidelock-core, at: 'spec.template.spec.containers[name=core].env[name=SIDELOCK_TABLE_QUOTA].value', is: "250000000"}
- {name: a limit that is a number, values: {core: {resources: {limits: {memory: 2147483648}}}}, of: StatefulSet/sidelock-core, at: 'spec.template.spec.containers[name=core].env[name=SIDELOCK_TABLE_QUOTA].value', is: "536870912"}
- {name: a limit in thousandths is rounded down, values: {core: {resources: {limits: {memory: 1288490188800m}}}}, of: StatefulSet/sidelock-core, at: 'spec.template.spec.containers[name=core].env[name=SIDELOCK_TABLE_QUOTA].value', is: "322122547"}
- {name: no quota without a limit, values: {core: {resources: {limits: null}}}, of: StatefulSet/sidelock-core, at: 'spec.template.spec.containers[name=core].env[name=SIDELOCK_TABLE_QUOTA]', absent: true}
- {name: no quota without resources, values: {core: {resources: null}}, of: StatefulSet/sidelock-core, at: 'spec.template.spec.containers[name=core].env[name=SIDELOCK_TABLE_QUOTA]', absent: true}
- {name: no quota that a node would refuse, values: {core: {resources: {limits: {memory: 8Ei}}}}, of: StatefulSet/sidelock-core, at: 'spec.template.spec.containers[name=core].env[name=SIDELOCK_TABLE_QUOTA]', absent: true}
- {name: values of a chart without tableQuota, values: {core: {tableQuota: null}}, of: StatefulSet/sidelock-core, at: 'spec.template.spec.containers[name=core].env[name=SIDELOCK_TABLE_QUOTA].value', is: "268435456"}

- {name: a quota with a unit, values: {core: {tableQuota: 100Mi}}, of: StatefulSet/sidelock-core, at: 'spec.template.spec.containers[name=core].env[name=SIDELOCK_TABLE_QUOTA].value', is: "104857600"}
- {name: a quota that is a number, values: {core: {tableQuota: 300000000}}, of: StatefulSet/sidelock-core, at: 'spec.template.spec.containers[name=core].env[name=SIDELOCK_TABLE_QUOTA].value', is: "300000000"}
- {name: a quota without a limit, values: {core: {tableQuota: 1Gi, resources: null}}, of: StatefulSet/sidelock-core, at: 'spec.template.spec.containers[name=core].env[name=SIDELOCK_TABLE_QUOTA].value', is: "1073741824"}
- {name: the quota can be turned off, values: {core: {tableQuota: none}}, of: StatefulSet/sidelock-core, at: 'spec.template.spec.containers[name=core].env[name=SIDELOCK_TABLE_QUOTA].value', is: "none"}
- {name: a variable in core.env replaces the default, values: {core: {env: [{name: SIDELOCK_TABLE_QUOTA, value: 9Mi}]}}, of: StatefulSet/sidelock-core, at: 'spec.template.spec.containers[name=core].env[name=SIDELOCK_TABLE_QUOTA].value', is: "9Mi"}

- {name: two quotas, values: {core: {tableQuota: 8Mi, env: [{name: SIDELOCK_TABLE_QUOTA, value: 9Mi}]}}, refused: are both set}
- {name: a quota that lacks its unit, values: {core: {tableQuota: 256}}, refused: from 1Mi to 1024Ti}
- {name: a quota of zero, values: {core: {tableQuota: 0}}, refused: from 1Mi to 1024Ti}
- {name: a quota that is not a size, values: {core: {tableQuota: much}}, refused: tableQuota}
