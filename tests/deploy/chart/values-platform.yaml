# Values in the forms that Kubernetes and other charts accept. tests/deploy/k8s gives the result to kustomize and the API server.
labels: {app.kubernetes.io/part-of: shop, app.kubernetes.io/name: shop, sidelock.dev/scrape: all, team: platform}
image: {pullSecrets: [one, {name: two}]}
core:
  podLabels: {app.kubernetes.io/component: database, team: locks}
  resources: {requests: {cpu: 0.5}, limits: {hugepages-2Mi: 2Mi}}
  env: [{name: A, valueFrom: {secretKeyRef: {name: s, key: k}}}, {name: EMPTY}]
  topologySpread:
    - {topologyKey: zone, maxSkew: 1, whenUnsatisfiable: DoNotSchedule, minDomains: 3}
    - {topologyKey: rack, maxSkew: 1, whenUnsatisfiable: DoNotSchedule, labelSelector: {matchLabels: {team: locks}}}
  affinity: &affinity
    nodeAffinity:
      requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [{matchExpressions: [{key: disk, operator: Exists}]}]}
    podAntiAffinity:
      preferredDuringSchedulingIgnoredDuringExecution:
        - {weight: 5, podAffinityTerm: {topologyKey: rack, labelSelector: {matchLabels: {app: batch}}}}
injector: {affinity: *affinity, antiAffinity: required, sidecarResources: {requests: {cpu: 0.05}}}
keeper: {affinity: *affinity}
tests: {affinity: *affinity, nodeSelector: {pool: tools}, tolerations: [{operator: Exists}]}
backup: {enabled: true}
restore: {from: backups}
fleet: {name: eu}
monitoring:
  serviceMonitor: &monitor {enabled: true, labels: {team: monitoring}}
  podMonitor: *monitor
  prometheusRule: *monitor
  dashboards: *monitor
