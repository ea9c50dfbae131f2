# Service meshes. meshes.py checks the labels and annotations of all pods.
- {name: a label of yours replaces that of the chart, values: &own {core: {podLabels: {sidecar.istio.io/inject: "true"}, podAnnotations: {linkerd.io/inject: enabled}}}, of: StatefulSet/sidelock-core, at: 'spec.template.metadata.labels."sidecar.istio.io/inject"', is: "true"}
- {name: an annotation of yours replaces that of the chart, values: *own, of: StatefulSet/sidelock-core, at: 'spec.template.metadata.annotations."linkerd.io/inject"', is: enabled}
- {name: other pods stay out of the mesh, values: *own, of: Deployment/sidelock-keeper, at: 'spec.template.metadata.labels."sidecar.istio.io/inject"', is: "false"}
- {name: sidecars may use the tunnel of ambient mode, values: &ambient {mesh: {ambient: true}}, of: NetworkPolicy/sidelock-core, at: 'spec.ingress[1].ports', is: [{port: 5626, protocol: TCP}, {port: 15008, protocol: TCP}]}
- {name: the keeper may use the tunnel of ambient mode, values: *ambient, of: NetworkPolicy/sidelock-core, at: 'spec.ingress[3].ports', is: [{port: 5627, protocol: TCP}, {port: 15008, protocol: TCP}]}
- {name: the probes of ambient mode are admitted, values: *ambient, of: NetworkPolicy/sidelock-core, at: 'spec.ingress[4].from', has: {ipBlock: {cidr: 169.254.7.127/32}}}
- {name: unknown key in mesh, values: {mesh: {kind: istio}}, refused: kind}
