# Envoy 1.40 as a Redis proxy for the clusters a, b and c, with passwords and TLS on both sides.
# docs/reference/proxies.md explains it. `store rebalance` reads this file, too.
#
#   client -> 1. mark -> 2. check -> 3. route by `ring` -> the cluster's internal listener -> one of its hosts
#
# Envoy sends a whole transaction, and any command that is pipelined behind it, to the cluster of its first key.
# Refusing only MULTI and EXEC would execute the commands between them one by one. Instead, the three steps make
# every command of a transaction fail. They rely on Envoy applying `key_formatter` only outside of transactions.
#
# The ring has no health checks, so a failure never sends a key to another cluster.
bootstrap_extensions:
  - name: envoy.bootstrap.internal_listener
    typed_config:
      "@type": type.googleapis.com/envoy.extensions.bootstrap.internal_listener.v3.InternalListener
static_resources:
  listeners:
    # Step 1 adds a prefix to each key, unless its command is part of a transaction.
    # A listener speaks only one version of Redis's protocol, so each step has two listeners.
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
                prefix_routes: {catch_all_route: {cluster: resp3-check, key_formatter: &mark "envoy:single:%KEY%"}}
                # The timeout of step 3 must expire first.
                settings: &between_steps {op_timeout: 60s}
                # Inside a transaction, this step would drop these commands, and EXEC could then succeed with an
                # empty result. As custom commands, they are passed on. Step 3 still refuses most of them.
                custom_commands: &forwarded
                  [blmove, blmpop, blpop, brpop, brpoplpush, bzmpop, bzpopmax, bzpopmin, delex, delifeq, digest,
                   eval, eval_ro, evalsha, evalsha_ro, exists, expiretime, fcall, fcall_ro, hgetdel, hgetex, hsetex,
                   increx, lcs, lmpop, memory, move, msetex, object, pexpiretime, sintercard, spublish, ssubscribe,
                   sunsubscribe, xackdel, xcfgset, xdelex, xgroup, xidmprecord, xinfo, xnack, xread, xreadgroup,
                   xsetid, zintercard, zmpop]
                # Clients share Envoy's connections, so one SELECT would move them all to another database, and
                # a WATCH would protect nothing. CLUSTER and RANDOMKEY would ask a single cluster. Envoy's replies
                # to ROLE and SCAN have a form that clients cannot read.
                faults: &refused_at_once
                  - fault_type: ERROR
                    fault_enabled: &always {default_value: {numerator: 100}}
                    commands: [select, watch, cluster, randomkey, role, scan]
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
                prefix_routes: {catch_all_route: {cluster: resp2-check, key_formatter: *mark}}
                settings: *between_steps
                custom_commands: *forwarded
                faults: *refused_at_once

    # Step 2 removes the prefix. It replaces a key without the prefix by one that step 3 refuses.
    - name: resp3-check
      internal_listener: {}
      filter_chains:
        - filters:
            - name: envoy.filters.network.redis_proxy
              typed_config:
                "@type": *redis_proxy
                stat_prefix: resp3-check
                protocol_version: RESP3
                prefix_routes:
                  routes: [{prefix: "envoy:single:", remove_prefix: true, cluster: resp3-route}]
                  catch_all_route: {cluster: resp3-route, key_formatter: "envoy:transaction"}
                settings: *between_steps
                custom_commands: *forwarded
                faults: &no_transactions
                  - {fault_type: ERROR, fault_enabled: *always, commands: [multi, exec]}
    - name: resp2-check
      internal_listener: {}
      filter_chains:
        - filters:
            - name: envoy.filters.network.redis_proxy
              typed_config:
                "@type": *redis_proxy
                stat_prefix: resp2-check
                prefix_routes:
                  routes: [{prefix: "envoy:single:", remove_prefix: true, cluster: resp2-route}]
                  catch_all_route: {cluster: resp2-route, key_formatter: "envoy:transaction"}
                settings: *between_steps
                custom_commands: *forwarded
                faults: *no_transactions

    # Step 3 sends each key to its owner.
    - name: resp3-route
      internal_listener: {}
      filter_chains:
        - filters:
            - name: envoy.filters.network.redis_proxy
              typed_config:
                "@type": *redis_proxy
                stat_prefix: resp3-route
                protocol_version: RESP3
                prefix_routes: &routes
                  routes: [{prefix: "envoy:transaction", cluster: nowhere}]
                  catch_all_route: {cluster: ring}
                # The timeout is longer than a failover.
                settings: &settings {op_timeout: 5s, enable_hashtagging: true}
                faults: &refused
                  # Envoy would choose the cluster of BITOP, ZDIFF, ZINTER and ZUNION by an argument that is not a
                  # key. PUBLISH would miss the subscribers of the other clusters.
                  - {fault_type: ERROR, fault_enabled: *always, commands: [bitop, zdiff, zinter, zunion, publish]}
                  # BEGIN several keys
                  # These commands would silently use the cluster of their first key for all of their keys. Remove
                  # a command from the list only if the keys of each of its calls have the same hash tag.
                  - fault_type: ERROR
                    fault_enabled: *always
                    commands:
                      [copy, eval, evalsha, georadius, georadiusbymember, geosearchstore, lmove, msetnx, pfcount,
                       pfmerge, rename, renamenx, rpoplpush, sdiff, sdiffstore, sinter, sinterstore, smove, sort,
                       sort_ro, sunion, sunionstore, zdiffstore, zinterstore, zrangestore, zunionstore]
                  # END several keys
    - name: resp2-route
      internal_listener: {}
      filter_chains:
        - filters:
            - name: envoy.filters.network.redis_proxy
              typed_config:
                "@type": *redis_proxy
                stat_prefix: resp2-route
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
    # These connect the three steps.
    - name: resp3-check
      load_assignment:
        cluster_name: resp3-check
        endpoints: [{lb_endpoints: [{endpoint: {address: {envoy_internal_address: {server_listener_name: resp3-check}}}}]}]
    - name: resp2-check
      load_assignment:
        cluster_name: resp2-check
        endpoints: [{lb_endpoints: [{endpoint: {address: {envoy_internal_address: {server_listener_name: resp2-check}}}}]}]
    - name: resp3-route
      load_assignment:
        cluster_name: resp3-route
        endpoints: [{lb_endpoints: [{endpoint: {address: {envoy_internal_address: {server_listener_name: resp3-route}}}}]}]
    - name: resp2-route
      load_assignment:
        cluster_name: resp2-route
        endpoints: [{lb_endpoints: [{endpoint: {address: {envoy_internal_address: {server_listener_name: resp2-route}}}}]}]
    # This cluster has no hosts, so its commands fail with `no upstream host`.
    - name: nowhere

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
      # Without a healthy host, fail at once. Waiting would also delay the commands for the other clusters.
      common_lb_config: &only_healthy_hosts {healthy_panic_threshold: {value: 0}}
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
      common_lb_config: *only_healthy_hosts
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
      common_lb_config: *only_healthy_hosts
      load_assignment:
        cluster_name: c
        endpoints:
          - lb_endpoints:
              - endpoint: {address: {socket_address: {address: store-c-0.store-c-headless, port_value: 6379}}}
              - endpoint: {address: {socket_address: {address: store-c-1.store-c-headless, port_value: 6379}}}
              - endpoint: {address: {socket_address: {address: store-c-2.store-c-headless, port_value: 6379}}}
