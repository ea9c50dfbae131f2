# Values for managed platforms and meshes. Cases with the same values share one rendering.
- name: the webhook listens on a custom port
  values: &custom
    injector: {port: 10250, mesh: {linkerdPorts: false}}
    image: {pullSecrets: [one, two]}
    tokens: {source: discovery, issuer: 'https://issuer.example/id/1'}
  of: Deployment/sidelock-injector
  at: spec.template.spec.containers[0].args
  has: '--listen=[::]:10250'
- {name: the Service finds the custom port, values: *custom, of: Deployment/sidelock-injector, at: 'spec.template.spec.containers[0].ports[name=https].containerPort', is: 10250}
- {name: the network policy opens the custom port, values: *custom, of: NetworkPolicy/sidelock-injector, at: 'spec.ingress[0].ports[0].port', is: 10250}
- {name: injected pods get the pull secrets, values: *custom, of: Deployment/sidelock-injector, at: 'spec.template.spec.containers[0].args', has: '--pull-secrets=one,two'}
- {name: ports for Linkerd can be left to the namespace, values: *custom, of: Deployment/sidelock-injector, at: 'spec.template.spec.containers[0].args', has: --no-linkerd-ports}
- {name: with discovery nodes get the issuer, values: *custom, of: StatefulSet/sidelock-core, at: 'spec.template.spec.containers[0].args', has: '--token-issuer=https://issuer.example/id/1'}
- {name: with discovery nodes get no key file, values: *custom, of: StatefulSet/sidelock-core, at: 'spec.template.spec.containers[0].args', lacks: --token-jwks=/etc/sidelock/tokens/jwks.json}
- {name: with discovery nodes wait for no config map, values: *custom, of: StatefulSet/sidelock-core, at: 'spec.template.spec.volumes[name=tokens]', absent: true}
- {name: discovery needs an issuer, values: {tokens: {source: discovery}}, refused: tokens.issuer is required}
- {name: Istio sees that gRPC has TLS, of: Service/sidelock-nodes, at: 'spec.ports[name=grpc].appProtocol', is: tls}
- {name: Istio sees that HTTP has TLS, of: Service/sidelock-core, at: 'spec.ports[name=http].appProtocol', is: https}
- {name: OpenShift chooses the seccomp profile of sidecars, profile: openshift, of: Deployment/sidelock-injector, at: 'spec.template.spec.containers[0].args', has: --no-seccomp-profile}
