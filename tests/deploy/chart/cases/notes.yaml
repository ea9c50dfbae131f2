# The text that Helm prints after an installation.
- {name: the quorum, notes: 'a cluster of 3 node\(s\) in the namespace locks. At least 2 must be up'}
- {name: how to see the cluster's state, notes: 'exec sidelock-core-0 -- /sidelock cluster status'}
- {name: how to run the test, notes: 'helm -n locks test sidelock'}
- {name: how to change the number of nodes, notes: 'helm upgrade --reuse-values --set core.replicas=N'}
- {name: certificates have to be renewed by an upgrade, notes: 'valid for 1095 days. Run `helm upgrade`'}
- {name: warning about plaintext, profile: dev, notes: 'WARNING: traffic is neither encrypted nor authenticated'}
- {name: warning about missing volumes, profile: dev, notes: 'WARNING: no data is stored'}
- {name: warning about the disabled keeper, profile: dev, notes: 'WARNING: the keeper is disabled'}
- {name: warning about sidecars without identity, values: {tokens: {enabled: false}}, notes: 'WARNING: the nodes will refuse injected sidecars'}
