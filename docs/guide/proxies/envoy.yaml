static_resources:
  listeners:
    - address: {socket_address: {address: 0.0.0.0, port_value: 443}}
      filter_chains:
        - transport_socket:
            name: tls
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.DownstreamTlsContext
              common_tls_context:
                tls_certificates:
                  - certificate_chain: {filename: /etc/envoy/locks.pem}
                    private_key: {filename: /etc/envoy/locks-key.pem}
          filters:
            - name: http
              typed_config:
                "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
                stat_prefix: locks
                route_config:
                  virtual_hosts:
                    - name: locks
                      domains: ["*"]
                      routes:
                        - match: {prefix: /v1/claims/}
                          route: {cluster: sidecar, host_rewrite_literal: "127.0.0.1:5625"}
                        # Without "timeout: 0s", Envoy cuts the event streams of the client packages every 15 s.
                        - match: {safe_regex: {regex: "/v1/(clients/.+|mode|policies|locks/[^/]+(/events|/verify)?)"}}
                          route: {cluster: sidecar, timeout: 0s, host_rewrite_literal: "127.0.0.1:5625"}
                http_filters:
                  - name: router
                    typed_config: {"@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router}
  clusters:
    - name: sidecar
      load_assignment:
        cluster_name: sidecar
        endpoints:
          - lb_endpoints:
              - endpoint: {address: {socket_address: {address: 127.0.0.1, port_value: 5625}}}
          # standby: - priority: 1
          # standby:   lb_endpoints:
          # standby:     - endpoint: {address: {socket_address: {address: 127.0.0.1, port_value: 5635}}}
      # standby: health_checks:
      # standby:   - {tcp_health_check: {}, interval: 0.5s, no_traffic_interval: 0.5s, timeout: 1s, unhealthy_threshold: 2, healthy_threshold: 2}
