# The keeper's objects, arguments and permissions. tests/deploy/k8s runs it.
- {name: one keeper, of: Deployment/sidelock-keeper, at: spec.replicas, is: 1}
- {name: an update never runs two keepers, of: Deployment/sidelock-keeper, at: spec.strategy.type, is: Recreate}
- {name: no keeper in the dev profile, profile: dev, none: Deployment/sidelock-keeper}
- {name: no hook in the dev profile, profile: dev, none: Job/sidelock-hook*}
- name: the keeper's arguments
  profile: ha
  of: Deployment/sidelock-keeper
  at: &args spec.template.spec.containers[0].args
  is:
    - keeper
    - run
    - --namespace=locks
    - --statefulset=sidelock-core
    - --selector=app.kubernetes.io/instance=sidelock,app.kubernetes.io/component=core
    - --guard-rollouts
    - --tokens-config-map=sidelock-tokens
    - --tokens-refresh=5s
    - --volume-size=20Gi
    - --delete-removed
    - --node-url=https://sidelock-core-{ordinal}.sidelock-nodes.locks.svc.cluster.local:5627
    - --period=5s
- {name: "the keeper starts before the nodes' secret exists", of: Deployment/sidelock-keeper, at: 'spec.template.spec.volumes[name=tls].secret', is: {secretName: sidelock-core-tls, defaultMode: 288, optional: true}}
- {name: deleteRemoved=false keeps the volumes, values: &keeps {core: {persistence: {deleteRemoved: false}}}, of: Deployment/sidelock-keeper, at: *args, lacks: --delete-removed}
- {name: with your own keys the keeper fetches none, values: &keys {tokens: {source: configMap, configMap: mine}}, of: Deployment/sidelock-keeper, at: *args, lacks: --tokens-config-map=mine}
- {name: guardRollouts=false pauses no rollout, values: &unguarded {keeper: {guardRollouts: false}}, of: Deployment/sidelock-keeper, at: *args, lacks: --guard-rollouts}

# Without TLS.
- {name: the keeper calls the nodes in plaintext, profile: dev, values: &keeper {keeper: {enabled: true}}, of: Deployment/sidelock-keeper, at: *args, has: '--node-url=http://sidelock-core-{ordinal}.sidelock-nodes.locks.svc.cluster.local:5627'}
- {name: nodes in plaintext accept the keeper, profile: dev, values: *keeper, of: StatefulSet/sidelock-core, at: 'spec.template.spec.containers[0].env[name=SIDELOCK_INSECURE_ADMIN].value', is: "true"}
- {name: nodes without a keeper accept no changes from other machines, profile: dev, of: StatefulSet/sidelock-core, at: &admin 'spec.template.spec.containers[0].env[name=SIDELOCK_INSECURE_ADMIN]', absent: true}
- {name: nodes with TLS accept no changes from strangers, of: StatefulSet/sidelock-core, at: *admin, absent: true}

# The image.
- {name: the image of the nodes, values: {image: {tag: 0.10.0}}, of: Deployment/sidelock-keeper, at: &image 'spec.template.spec.containers[0].image', is: 'ghcr.io/sidelock/sidelock:0.10.0'}
- {name: the digest of the nodes, values: {image: {digest: &digest 'sha256:bbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb'}}, of: Deployment/sidelock-keeper, at: *image, matches: '/sidelock@sha256:b+$'}
- {name: keeper.image is ignored, values: {keeper: {image: {repository: mine, tag: "1", digest: *digest, pullPolicy: Always}}}, of: Deployment/sidelock-keeper, at: *image, matches: '^ghcr.io/sidelock/sidelock:'}
- {name: "with nodes of 0.2.0 the keeper has the chart's version", values: &old {image: {tag: 0.2.0}}, of: Deployment/sidelock-keeper, at: *image, matches: '/sidelock:(?!0\.2\.0)'}
- {name: the nodes keep their old tag, values: *old, of: StatefulSet/sidelock-core, at: *image, is: 'ghcr.io/sidelock/sidelock:0.2.0'}
- {name: the hook ignores the digest of an old tag, values: {image: {tag: v0.1.0, digest: *digest}}, of: Job/sidelock-hook-*, at: *image, matches: '/sidelock:\d'}

# Permissions.
- name: all permissions of the keeper
  profile: ha
  of: Role/sidelock-keeper
  at: rules
  is:
    - &statefulset {apiGroups: [apps], resources: [statefulsets], resourceNames: [sidelock-core], verbs: [get, list, watch, patch]}
    - &pods {apiGroups: [""], resources: [pods], verbs: [list, watch]}
    - &nodes {apiGroups: [""], resources: [pods], resourceNames: [sidelock-core-0, sidelock-core-1, sidelock-core-2, sidelock-core-3, sidelock-core-4, sidelock-core-5, sidelock-core-6, sidelock-core-7, sidelock-core-8], verbs: [delete]}
    - &claims {apiGroups: [""], resources: [persistentvolumeclaims], resourceNames: [data-sidelock-core-0, data-sidelock-core-1, data-sidelock-core-2, data-sidelock-core-3, data-sidelock-core-4, data-sidelock-core-5, data-sidelock-core-6, data-sidelock-core-7, data-sidelock-core-8], verbs: [get, patch]}
    - &removed {apiGroups: [""], resources: [persistentvolumeclaims], resourceNames: [data-sidelock-core-1, data-sidelock-core-2, data-sidelock-core-3, data-sidelock-core-4, data-sidelock-core-5, data-sidelock-core-6, data-sidelock-core-7, data-sidelock-core-8], verbs: [delete]}
    - &create {apiGroups: [""], resources: [configmaps], verbs: [create]}
    - &tokens {apiGroups: [""], resources: [configmaps], resourceNames: [sidelock-tokens], verbs: [get, patch]}
    - &annotate {<<: *nodes, verbs: [patch]}
- {name: the hook may not touch volumes, profile: ha, of: Role/sidelock-hook, at: rules, is: [*statefulset, *pods, *nodes, *create, *tokens]}
- {name: with deleteRemoved=false the keeper may not delete volumes, profile: ha, values: *keeps, of: Role/sidelock-keeper, at: rules, is: [*statefulset, *pods, *nodes, *claims, *create, *tokens, *annotate]}
- {name: with your own keys the keeper may not write config maps, profile: ha, values: *keys, of: Role/sidelock-keeper, at: rules, is: [*statefulset, *pods, *nodes, *claims, *removed]}
- {name: without guardRollouts the keeper may not change the StatefulSet or delete its pods, profile: ha, values: *unguarded, of: Role/sidelock-keeper, at: rules, is: [{<<: *statefulset, verbs: [get, list, watch]}, *pods, *claims, *removed, *create, *tokens, *annotate]}
- {name: the keeper has no cluster-wide role unless it issues certificates, profile: ha, none: ClusterRole/*}
- {name: "the role belongs to the keeper's account", of: RoleBinding/sidelock-keeper, at: subjects, is: [{kind: ServiceAccount, name: sidelock-keeper, namespace: locks}]}

# The hook.
- {name: the hook runs before installs and upgrades and rollbacks, of: &hook Job/sidelock-hook-*, at: 'metadata.annotations."helm.sh/hook"', is: 'pre-install,pre-upgrade,pre-rollback'}
- {name: the hook prepares the change, of: *hook, at: 'spec.template.spec.containers[0].args[1]', is: prepare}
- {name: the hook knows the new number of nodes, values: {core: {replicas: 5}}, of: *hook, at: *args, has: --replicas=5}
- {name: the hook fetches the token keys, of: *hook, at: *args, has: --tokens-config-map=sidelock-tokens}
- {name: the hook gives up by itself, values: &limit {keeper: {shrinkSeconds: 60}}, of: *hook, at: *args, has: --timeout=60s}
- {name: "the deadline that deletes the hook's log comes later", values: *limit, of: *hook, at: spec.activeDeadlineSeconds, is: 180}
- {name: a failed hook keeps its pod, of: *hook, at: spec.template.spec.restartPolicy, is: Never}
- {name: a failed hook does not run again, of: *hook, at: spec.backoffLimit, is: 0}
- {name: Helm keeps a failed hook, of: *hook, at: 'metadata.annotations."helm.sh/hook-delete-policy"', is: 'before-hook-creation,hook-succeeded'}
- {name: Helm prints the log of a failed hook, of: *hook, at: 'metadata.annotations."helm.sh/hook-output-log-policy"', is: hook-failed}
- {name: without Helm a finished hook is deleted after a while, of: *hook, at: spec.ttlSecondsAfterFinished, is: 600}
- {name: "the hook's role exists before the hook", of: Role/sidelock-hook, at: 'metadata.annotations."helm.sh/hook-weight"', is: "-10"}
- {name: "the hook's account exists before the hook", of: ServiceAccount/sidelock-hook, at: 'metadata.annotations."helm.sh/hook"', is: 'pre-install,pre-upgrade,pre-rollback'}
- {name: the nodes admit the hook before it runs, of: NetworkPolicy/sidelock-hook-nodes, at: 'metadata.annotations."helm.sh/hook-weight"', is: "-10"}
- {name: the hook has no policy if the nodes have none, values: {networkPolicy: {enabled: false}}, none: NetworkPolicy/*}
- {name: "the hook's objects are deleted after it", of: RoleBinding/sidelock-hook, at: 'metadata.annotations."helm.sh/hook-delete-policy"', is: 'before-hook-creation,hook-succeeded'}

# Larger volumes.
- {name: the keeper raises the claims to the size, values: &grown {core: {persistence: {size: 16Gi, initialSize: 8Gi}}}, of: Deployment/sidelock-keeper, at: *args, has: --volume-size=16Gi}
- {name: the StatefulSet keeps the first size, values: *grown, of: StatefulSet/sidelock-core, at: 'spec.volumeClaimTemplates[0].spec.resources.requests.storage', is: 8Gi}
- {name: a size in bytes, values: {core: {persistence: {size: 10000000000}}}, of: Deployment/sidelock-keeper, at: *args, has: --volume-size=10000000000}
- {name: a size with an exponent, values: {core: {persistence: {size: '1.5e10'}}}, of: Deployment/sidelock-keeper, at: *args, has: --volume-size=15000000000}
- {name: nobody raises the claims without the keeper, profile: dev, values: {core: {persistence: {enabled: true, size: 16Gi, initialSize: 8Gi}}}, notes: 'WARNING: .* created with 8Gi'}
- {name: no warning about claims of the right size, profile: dev, values: {core: {persistence: {enabled: true, size: 8192Mi, initialSize: 8Gi}}}, notes: '(?s)\A(?!.*created with)'}
- {name: invalid first size, values: {core: {persistence: {initialSize: small}}}, refused: initialSize}
