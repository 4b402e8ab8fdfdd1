# Envoy 1.40 as a Redis proxy for the clusters a, b and c, with passwords and TLS on both sides.
# docs/reference/scaling.md explains it. `store rebalance` reads this file, too.
#
#   client -> Redis listener -> `ring` picks the key's cluster -> its internal listener -> one of its hosts
#
# The ring has no health checks, so a failure never sends a key to another cluster.
bootstrap_extensions:
  - name: envoy.bootstrap.internal_listener
    typed_config:
      "@type": type.googleapis.com/envoy.extensions.bootstrap.internal_listener.v3.InternalListener
static_resources:
  listeners:
    # A listener speaks only one version of Redis's protocol.
    - name: resp3
      address: {socket_address: {address: 0.0.0.0, port_value: 6379}}
      filter_chains:
        - transport_socket: &tls_for_clients
            name: envoy.transport_sockets.tls
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.DownstreamTlsContext
              common_tls_context:
                tls_certificates:
                  - {certificate_chain: {filename: /tls/tls.crt}, private_key: {filename: /tls/tls.key}}
          filters:
            - name: envoy.filters.network.redis_proxy
              typed_config:
                "@type": &redis_proxy type.googleapis.com/envoy.extensions.filters.network.redis_proxy.v3.RedisProxy
                stat_prefix: resp3
                protocol_version: RESP3
                downstream_auth_passwords: &passwords [{environment_variable: PROXY_PASSWORD}]
                prefix_routes: &routes {catch_all_route: {cluster: ring}}
                # The timeout is longer than a failover.
                settings: &settings {op_timeout: 5s, enable_hashtagging: true}
                # Clients share Envoy's connections, so one SELECT would move them all to another database,
                # and a WATCH would protect nothing. Envoy's reply to SCAN has a form that clients cannot read.
                faults: &refused
                  - {fault_type: ERROR, fault_enabled: {default_value: {numerator: 100}}, commands: [select, watch, scan]}
    - name: resp2
      address: {socket_address: {address: 0.0.0.0, port_value: 6378}}
      filter_chains:
        - transport_socket: *tls_for_clients
          filters:
            - name: envoy.filters.network.redis_proxy
              typed_config:
                "@type": *redis_proxy
                stat_prefix: resp2
                downstream_auth_passwords: *passwords
                prefix_routes: *routes
                settings: *settings
                faults: *refused

    # One for each cluster.
    - name: a
      internal_listener: {}
      filter_chains:
        - filters:
            - name: envoy.filters.network.tcp_proxy
              typed_config:
                "@type": &tcp_proxy type.googleapis.com/envoy.extensions.filters.network.tcp_proxy.v3.TcpProxy
                stat_prefix: a
                cluster: a
                max_connect_attempts: 3
    - name: b
      internal_listener: {}
      filter_chains:
        - filters:
            - name: envoy.filters.network.tcp_proxy
              typed_config: {"@type": *tcp_proxy, stat_prefix: b, cluster: b, max_connect_attempts: 3}
    - name: c
      internal_listener: {}
      filter_chains:
        - filters:
            - name: envoy.filters.network.tcp_proxy
              typed_config: {"@type": *tcp_proxy, stat_prefix: c, cluster: c, max_connect_attempts: 3}

  clusters:
    # A change here, or of `enable_hashtagging`, changes the owners of keys: run `store rebalance`.
    - name: ring
      # Envoy sends KEYS, FLUSHALL and SCRIPT LOAD to the owners of the hashes 0, 1, 2 and so on. With RING_HASH,
      # that is a single cluster. With MAGLEV and these `hash_key`s, it is each one. For further clusters,
      # use d-144044, e-126922, f-134147; `store rebalance --dry-run` names the next.
      lb_policy: MAGLEV
      typed_extension_protocol_options: &login
        envoy.filters.network.redis_proxy:
          "@type": type.googleapis.com/envoy.extensions.filters.network.redis_proxy.v3.RedisProtocolOptions
          auth_password: {environment_variable: STORE_PASSWORD}
      load_assignment:
        cluster_name: ring
        endpoints:
          - lb_endpoints:
              - endpoint: {address: {envoy_internal_address: {server_listener_name: a}}}
                metadata: {filter_metadata: {envoy.lb: {hash_key: a-268661}}}
              - endpoint: {address: {envoy_internal_address: {server_listener_name: b}}}
                metadata: {filter_metadata: {envoy.lb: {hash_key: b-16282}}}
              - endpoint: {address: {envoy_internal_address: {server_listener_name: c}}}
                metadata: {filter_metadata: {envoy.lb: {hash_key: c-31144}}}

    # One for each cluster, with all its hosts.
    - name: a
      type: STRICT_DNS
      connect_timeout: 1s
      typed_extension_protocol_options: *login
      transport_socket: &tls_for_hosts
        name: envoy.transport_sockets.tls
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext
          common_tls_context:
            tls_params: {tls_maximum_protocol_version: TLSv1_3}
            validation_context:
              trusted_ca: {filename: /tls/ca.crt}
              match_typed_subject_alt_names: [{san_type: DNS, matcher: {exact: store}}]
      # Unlike PING, a read fails at a host that is cut off from its majority. The key must not exist.
      health_checks: &health_checks
        - timeout: 1s
          interval: 0.5s
          no_traffic_interval: 0.5s
          unhealthy_threshold: 2
          healthy_threshold: 1
          custom_health_check:
            name: envoy.health_checkers.redis
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.health_checkers.redis.v3.Redis
              key: envoy:health-check
      close_connections_on_host_health_failure: true
      load_assignment:
        cluster_name: a
        endpoints:
          - lb_endpoints:
              - endpoint: {address: {socket_address: {address: store-a-0.store-a-headless, port_value: 6379}}}
              - endpoint: {address: {socket_address: {address: store-a-1.store-a-headless, port_value: 6379}}}
              - endpoint: {address: {socket_address: {address: store-a-2.store-a-headless, port_value: 6379}}}
    - name: b
      type: STRICT_DNS
      connect_timeout: 1s
      typed_extension_protocol_options: *login
      transport_socket: *tls_for_hosts
      health_checks: *health_checks
      close_connections_on_host_health_failure: true
      load_assignment:
        cluster_name: b
        endpoints:
          - lb_endpoints:
              - endpoint: {address: {socket_address: {address: store-b-0.store-b-headless, port_value: 6379}}}
              - endpoint: {address: {socket_address: {address: store-b-1.store-b-headless, port_value: 6379}}}
              - endpoint: {address: {socket_address: {address: store-b-2.store-b-headless, port_value: 6379}}}
    - name: c
      type: STRICT_DNS
      connect_timeout: 1s
      typed_extension_protocol_options: *login
      transport_socket: *tls_for_hosts
      health_checks: *health_checks
      close_connections_on_host_health_failure: true
      load_assignment:
        cluster_name: c
        endpoints:
          - lb_endpoints:
              - endpoint: {address: {socket_address: {address: store-c-0.store-c-headless, port_value: 6379}}}
              - endpoint: {address: {socket_address: {address: store-c-1.store-c-headless, port_value: 6379}}}
              - endpoint: {address: {socket_address: {address: store-c-2.store-c-headless, port_value: 6379}}}
