# Profile for OpenShift. The platform assigns user and group ids (SCC restricted-v2), so the chart sets none. OpenShift's
# own Prometheus may scrape the pods, and the injector ignores OpenShift's own namespaces.
security:
  uid: null
injector:
  # restricted-v2 sets the profile itself, and anyuid refuses pods that name one.
  seccompProfile: false
  excludedNamespaces: [kube-public, kube-node-lease, openshift, openshift-infra, openshift-monitoring, openshift-ingress, openshift-dns]
networkPolicy:
  operators:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: openshift-user-workload-monitoring
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: openshift-monitoring
monitoring:
  serviceMonitor:
    enabled: true
  podMonitor:
    enabled: true
    # List the namespaces with sidecars in `namespaces`.
    perNamespace: true
  prometheusRule:
    enabled: true
